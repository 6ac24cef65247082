//! Names the clocks that are wrong, and keeps a member that is far off away from its records.
//!
//! The offsets come with the store's replies. The node asks the members only at its start, and while clocks differ.
//! Tests: `engine/node/tests/node/faults/clocks.rs`.

use std::time::Duration;

use coordproto::clock::{ClockRange, FAR, MARGIN};
use coordproto::listing::PageCursor;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::faults::Faults;
use engine::env::{Env, Instant};
use engine::tasks;
use jiff::{SignedDuration, Timestamp};
use nodeproto::fault::Kind;

use super::findings::Round;
use super::suspicion::Suspicion;
use super::{Options, Own};
use crate::broker::{Joining, NodeBroker, NodeBrokerError, NodeSettings};

/// How often a node reads all leaders of an external NATS while clocks differ. That takes a request for each bucket.
const EXTERNAL_EVERY: Duration = Duration::from_secs(60);
/// How often a member that starts asks the others.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// How far the clock of a member that starts may be from its last write, or else from the other members.
const AT_START: Duration = Duration::from_secs(600);
/// How long a round may restamp budgets.
const RESTAMP_WITHIN: Duration = Duration::from_secs(5);

/// What a node remembers between two rounds.
#[derive(Default)]
pub(super) struct Watch {
    external_at: Option<Instant>,
    /// The time of a member that is far behind, until the budgets have no record of that time.
    behind: Option<Timestamp>,
    /// How far earlier rounds have restamped the budgets.
    restamped: PageCursor,
}

impl Watch {
    pub(super) async fn look(
        &mut self,
        options: &Options,
        own: Option<&Own>,
        fleet_store: &FleetStore,
        round: &mut Round,
    ) {
        let env = &options.env;
        let known = fleet_store.offsets(&options.env);
        let is_heard = |member: &String| known.members().any(|(name, _)| name == member);
        if (known.exceed(MARGIN) || options.members.len() > 1 && !options.members.iter().all(is_heard))
            && let Err(unknown) = self.ask(options, own, fleet_store).await
        {
            tracing::debug!(%unknown, "clocks_unknown");
        }
        let offsets = fleet_store.offsets(env);
        for (member, ahead) in offsets.wrong() {
            if member.is_some() && ahead.is_negative() && ahead.unsigned_abs() > FAR {
                let wrong_time = offsets.fleet_time() + ahead;
                if self.behind.is_none_or(|earlier| earlier.duration_since(wrong_time).unsigned_abs() >= FAR) {
                    self.restamped = PageCursor::default();
                }
                self.behind = Some(wrong_time);
            }
            let whose = member.map_or_else(|| "this node".to_owned(), |member| format!("the member {member}"));
            round.found(Kind::ClockOffset, member.unwrap_or(&options.node), Duration::ZERO, describe(&whose, ahead));
        }
        // The suspicion outlasts the wrong clock, because the expired records stay away.
        if let Some(own) = own.filter(|own| own.suspicions.has(Suspicion::ClockAhead)) {
            let why = "its clock was hours ahead of the other members', so it may have expired records. Set the clock";
            if own.suspicions.may_stop(Suspicion::ClockAhead, env.now()) {
                own.system.distrust_store(why.to_owned());
            }
            let detail = format!("the member {} refills its store once the others can spare it: {why}", options.node);
            round.found(Kind::ClockOffset, &options.node, Duration::ZERO, detail);
            if own.troubles.borrow().damage.is_some() {
                own.suspicions.set(Suspicion::ClockAhead, false, env.now());
            }
        }
    }

    /// On a member, restamps the budgets that a leader far behind has written. Call it after that leader has stepped down.
    pub(super) async fn save_budgets(&mut self, env: &Env, fleet_store: &FleetStore) {
        let Some(behind) = self.behind else { return };
        let restamp = async { fleet_store.budgets().restamp(behind, &mut self.restamped).await };
        // After any other answer, the next round tries again.
        if let Ok(Ok(true)) = env.within(env.now() + RESTAMP_WITHIN, restamp).await {
            self.behind = None;
        }
    }

    async fn ask(
        &mut self,
        options: &Options,
        own: Option<&Own>,
        fleet_store: &FleetStore,
    ) -> Result<(), engine::Unknown> {
        let env = &options.env;
        let clocks = fleet_store.clocks();
        let asked = options.env.now();
        match (own.filter(|_| options.members.len() > 1), fleet_store.nats()) {
            (Some(own), _) => {
                let readings = own.system.clocks(&options.members).await?;
                readings.iter().for_each(|(member, reading)| clocks.note(member, *reading));
                let now = env.now();
                let spans = Vec::from_iter(readings.iter().map(|(member, reading)| (&**member, reading.at(now))));
                if is_far_ahead(&options.node, &spans, options.members.len()) {
                    own.suspicions.set(Suspicion::ClockAhead, true, now);
                }
            }
            (None, Some(store)) if self.external_at.is_none_or(|at| at <= asked) => {
                self.external_at = Some(asked + EXTERNAL_EVERY);
                store.replicas().await?;
            }
            (None, _) => return Ok(()),
        }
        clocks.forget_contradicted(asked, env);
        Ok(())
    }
}

/// Whether a member is far ahead of a majority of `all`.
pub(super) fn is_far_ahead(member: &str, clocks: &[(&str, ClockRange)], all: usize) -> bool {
    let Some((_, own)) = clocks.iter().find(|(name, _)| *name == member) else { return false };
    clocks.iter().filter(|(_, other)| other < own && !own.is_within(FAR, *other)).count() > all / 2
}

fn describe(whose: &str, ahead: SignedDuration) -> String {
    let seconds = ahead.abs().as_secs_f64();
    let way = if ahead.is_positive() { "ahead of" } else { "behind" };
    format!("the clock of {whose} is {seconds:.1} s {way} the members' median. Synchronise the clocks of all hosts")
}

/// Waits until a majority confirms the clock of a member whose store seems old. Its broker would expire records by it.
pub(super) async fn until_confirmed(
    env: &Env,
    faults: &Faults,
    settings: &NodeSettings,
    joining: &Joining,
) -> Result<(), NodeBrokerError> {
    let others = super::refill::other_members(settings);
    if others.is_empty() {
        return Ok(());
    }
    let stored = settings.clone();
    let written = tasks::blocking(move || stored.last_written()).await?;
    let Some(written) = written.filter(|written| written.duration_until(env.wall()).unsigned_abs() > AT_START) else {
        return Ok(());
    };
    tracing::info!(%written, "clock_awaits_confirmation");
    let mut joining = joining.clone();
    joining.without_store = true;
    joining.client_port = None;
    let server = NodeBroker::start_joining(settings.clone(), joining, env.clone()).await?;
    loop {
        env.sleep(ASK_EVERY).await;
        // A server that does not answer is being restarted.
        let Ok(readings) = server.system().clocks(&others).await else { continue };
        let offsets = readings.iter().map(|(_, reading)| ClockRange::at(env.wall()).ahead_of(reading.at(env.now())));
        let (near, far): (Vec<_>, Vec<_>) = offsets.partition(|ahead| ahead.unsigned_abs() <= AT_START);
        if near.len() >= others.len() / 2 {
            faults.clear(Kind::ClockOffset, &settings.name);
            return Ok(server.stop().await?);
        }
        let why = match far.first() {
            Some(ahead) => describe("this node", *ahead),
            None => format!(
                "the store is from {written:.0}, and no majority has confirmed this clock. Start the other members"
            ),
        };
        faults.raise(Kind::ClockOffset, &*settings.name, format!("{why}. The broker opens its records after that"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_distrusted_only_far_ahead_of_a_majority() {
        for (hours, is_ahead) in [(&[3, 0, 0][..], true), (&[1, 0, 0], false), (&[3, 0], false), (&[0, 3, 3], false)] {
            let at = |hour: &i64| ClockRange::at(Timestamp::from_second(hour * 3600).unwrap());
            let clocks = Vec::from_iter(["n1", "n2", "n3"].into_iter().zip(hours.iter().map(at)));
            assert_eq!(is_far_ahead("n1", &clocks, 3), is_ahead, "{hours:?}");
        }
    }
}
