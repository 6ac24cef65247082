//! Sets a member's damaged store aside once the others can refill it, or accepts the loss if none of them is sound.
//!
//! `docs/internals/cluster.md` has the rules. Uses [`crate::witness`]. Tests: `engine/node/tests/node/faults/refill.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use crewlet_state::support::race::unless;
use engine::env::Env;
use engine::{Unknown, tasks};
use nodeproto::cluster::View;

use crate::broker::{Damage, Joining, NodeBroker, NodeBrokerError, NodeSettings};
use crate::witness;

/// The wait before a member asks. A deposed leader answers for this long, and an empty member has forgotten its votes.
const ASK_AFTER: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TAGS_TIMEOUT: Duration = Duration::from_secs(6);
/// How often in a row the answer must be yes. That spans the start of another member that has just got its own.
const CONFIRMATIONS: u32 = 3;
/// How many polls in a row must find no sound member. The witness needs a few seconds for its routes.
const POLLS_WITHOUT_SOUND_MEMBER: u32 = 10;
/// A member that has just accepted its own loss looks sound for a moment.
const POLLS_BEFORE_WARNING: u32 = 5;

/// How a damaged member goes on.
enum Repair {
    Refill,
    AcceptLoss,
}

/// The members beside this one. Empty for a node that is no member.
pub(super) fn other_members(settings: &NodeSettings) -> BTreeSet<String> {
    let mut members = BTreeSet::from_iter(settings.cluster.iter().flat_map(|cluster| cluster.peers.keys().cloned()));
    if members.remove(&settings.name) { members } else { BTreeSet::new() }
}

/// Waits until another start of the broker is worth trying.
pub(super) async fn until_repaired(env: &Env, (settings, joining): (&NodeSettings, &Joining), damage: &Damage) {
    let others = other_members(settings);
    let repair = async {
        env.sleep(ASK_AFTER).await;
        let server = witness::start(env, settings, joining).await?;
        let repair = choose_repair(env, &server, &settings.name, &others, damage).await;
        server.stop().await?;
        let damage = damage.clone();
        tasks::blocking(move || match repair {
            Repair::Refill => damage.set_aside(),
            Repair::AcceptLoss => damage.confirm_acceptance(),
        })
        .await?;
        Ok(())
    };
    if !others.is_empty() {
        let Some(Err::<(), NodeBrokerError>(error)) = unless(damage.wait(env), Box::pin(repair)).await else { return };
        tracing::warn!(%error, "broker_store_not_set_aside");
    }
    damage.wait(env).await;
}

/// Asks the others through the witness, until one of the repairs is safe.
async fn choose_repair(
    env: &Env,
    server: &NodeBroker,
    node: &str,
    others: &BTreeSet<String>,
    damage: &Damage,
) -> Repair {
    let members = BTreeSet::from_iter(others.iter().cloned().chain([node.to_owned()]));
    let mut with_majority = 0;
    let mut without_sound_member = 0;
    let mut with_sound_member = 0;
    loop {
        with_majority = match Box::pin(may_refill(env, server, node, &members)).await {
            Ok(true) => with_majority + 1,
            Ok(false) | Err(_) => 0,
        };
        if with_majority >= CONFIRMATIONS {
            return Repair::Refill;
        }
        let damage = damage.clone();
        if !tasks::blocking(move || damage.is_accepted()).await {
            without_sound_member = 0;
            continue;
        }
        without_sound_member = match Box::pin(sound_member(server, others)).await {
            Ok(None) => without_sound_member + 1,
            Ok(Some(member)) => {
                with_sound_member += 1;
                if with_sound_member == POLLS_BEFORE_WARNING {
                    tracing::warn!(member, "broker_damage_not_accepted");
                }
                0
            }
            Err(_) => 0,
        };
        if without_sound_member >= POLLS_WITHOUT_SOUND_MEMBER {
            return Repair::AcceptLoss;
        }
    }
}

/// A member that answers, and has records that a start on the damaged ones could outvote.
async fn sound_member<'a>(server: &NodeBroker, others: &'a BTreeSet<String>) -> Result<Option<&'a String>, Unknown> {
    for member in others {
        let views = server.system().views_of(&[member.clone()].into()).await?;
        // A member that waits for its clock has not opened its store yet.
        let has_records = views.iter().any(|view| view.disabled || view.streams().next().is_some());
        if has_records {
            let tags = server.membership().tags(member, TAGS_TIMEOUT).await?;
            if !tags.has_accepted_loss && !tags.has_empty_store {
                return Ok(Some(member));
            }
        }
    }
    Ok(None)
}

async fn may_refill(env: &Env, server: &NodeBroker, node: &str, members: &BTreeSet<String>) -> Result<bool, Unknown> {
    let before = server.system().views_of(members).await;
    env.sleep(POLL_INTERVAL).await;
    let before = before?;
    let views = server.system().views_of(members).await?;
    let own = witness::name(node);
    let earlier = members.iter().take_while(|member| *member != node);
    let waiting = BTreeSet::from_iter(earlier.map(|member| witness::name(member)));
    let asked = members.iter().chain(&waiting).chain([&own]).cloned().collect();
    let readings = server.system().clocks(&asked).await?;
    let now = env.now();
    let clocks = Vec::from_iter(readings.iter().map(|(name, reading)| (&**name, reading.at(now))));
    let with_store = |views: &[View]| views.iter().filter(|view| !view.disabled).count();
    let has_majority = with_store(&before).min(with_store(&views)) > members.len() / 2
        && views.iter().all(|view| view.incomplete(&before, &views).is_none());
    let is_next = clocks.iter().all(|(name, _)| !waiting.contains(*name));
    // With such a clock, the new store would expire its records again.
    if !has_majority || !is_next || super::clocks::is_far_ahead(&own, &clocks, members.len()) {
        return Ok(false);
    }
    let streams = server.membership().streams().await?;
    Ok(!streams.is_empty() && streams.iter().all(|stream| stream.can_refill(node)))
}
