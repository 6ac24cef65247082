//! Moves the buckets to the member that [`Candidates::choose`] names, and names the slow members.
//!
//! `docs/internals/cluster.md` has the rules. Tests: in this file, and `engine/node/tests/node/faults/fitness.rs` and `elections.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::env::Instant;
use futures_util::future::join_all;
use nodeproto::cluster::{Stream, View};
use nodeproto::fault::Kind;
use nodeproto::fitness::{Candidates, Handicap};

use super::{Options, Own};
use crate::members::{OWN_STREAMS, hand_over};

/// How long a cluster is sound before its leaders gather. A rolling restart then moves them once, at its end.
const GATHER_AFTER: Duration = Duration::from_secs(120);
/// How long a member is slow before it loses its buckets.
const SLOW_AFTER: Duration = Duration::from_secs(6);
/// How long a far member stays named after it has led. A far follower is no fault.
const FAR_NAMED_FOR: Duration = Duration::from_secs(60);
/// How long a starved member stays unfit. Some questions meet it while it runs.
const STALL_COUNTS_FOR: Duration = Duration::from_secs(20);
/// The stream whose leader gets the others. Renewals must not be disturbed.
const LEASES: &str = "KV_crewlet_leases";

/// What a member remembers between two surveys.
#[derive(Default)]
pub(super) struct Watch {
    /// Since when the cluster is sound, and how many members have answered since.
    sound: Option<(Instant, usize)>,
    suspects: BTreeMap<String, Suspect>,
    /// When each member last stalled, and for how long.
    stalls: BTreeMap<String, (Instant, Duration)>,
}

struct Suspect {
    since: Instant,
    led_at: Option<Instant>,
}

/// What one survey calls for.
#[derive(Default)]
struct Due {
    unfit: BTreeMap<String, Handicap>,
    gathers: bool,
}

impl Watch {
    /// Returns the detail of a fault for each slow member.
    pub(super) async fn look(
        &mut self,
        Options { env, node, faults, .. }: &Options,
        own: &Own,
        all: &Candidates,
    ) -> BTreeMap<String, String> {
        let is_harmless = |kind| {
            matches!(
                kind,
                Kind::CertificateExpiring
                    | Kind::BackupFailing
                    | Kind::MemberSlow
                    | Kind::WebhookLoop
                    | Kind::ProviderOverrun
                    | Kind::StoreUnverified
                    | Kind::ReferenceMissing
            )
        };
        let due = self.due(all, faults.all().into_iter().all(|fault| is_harmless(fault.kind)), env.now());
        // A slow broker may not answer. Its successor then asks for the buckets.
        if (due.gathers || !due.unfit.is_empty())
            && let Ok(view) = own.system.view().await
        {
            for (member, suspect) in &mut self.suspects {
                let leads = buckets(&view).any(|stream| stream.group.leader.as_ref() == Some(member));
                suspect.led_at = leads.then(|| env.now()).or(suspect.led_at);
            }
            if let Some((to, streams)) = due.moves(node, &view, all) {
                join_all(Vec::from_iter(streams.iter().map(|stream| hand_over(&own.membership, stream, &to)))).await;
                // Watches and scans need the leader of the members.
                let handicap = view.meta.as_ref().and_then(|meta| due.unfit.get(meta.leader.as_ref()?));
                if to == *node
                    && handicap.is_some_and(|handicap| *handicap != Handicap::Clock)
                    && let Err(unknown) = own.membership.elect().await
                {
                    tracing::debug!(%unknown, "bucket_leader_not_moved");
                }
            }
        }
        due.unfit.iter().filter_map(|(member, handicap)| self.describe(member, *handicap, env.now())).collect()
    }

    fn with_recent_stalls(
        &mut self,
        mut unfit: BTreeMap<String, Handicap>,
        now: Instant,
    ) -> BTreeMap<String, Handicap> {
        for (member, handicap) in &unfit {
            match handicap {
                Handicap::Stall(time) => self.stalls.insert(member.clone(), (now, *time)),
                // A link that has just become slow looks like a stall, until both of its ends have measured it.
                _ => self.stalls.remove(member),
            };
        }
        self.stalls.retain(|_, (at, _)| now.since(*at) < STALL_COUNTS_FOR);
        for (member, (_, time)) in &self.stalls {
            unfit.entry(member.clone()).or_insert(Handicap::Stall(*time));
        }
        unfit
    }

    fn due(&mut self, all: &Candidates, is_sound: bool, now: Instant) -> Due {
        let mut unfit = self.with_recent_stalls(all.choose(None).unfit, now);
        let answers = all.timings.len();
        self.suspects.retain(|member, _| unfit.contains_key(member));
        unfit.retain(|member, handicap| {
            let suspect = self.suspects.entry(member.clone()).or_insert(Suspect { since: now, led_at: None });
            // A stall has lasted for several surveys before it shows, and a starved leader hands over slowly.
            matches!(handicap, Handicap::Clock | Handicap::Stall(_)) || now.since(suspect.since) >= SLOW_AFTER
        });
        self.sound = is_sound.then(|| self.sound.filter(|(_, known)| *known == answers).unwrap_or((now, answers)));
        // A leader that is only suspect keeps its buckets.
        let is_settled = unfit.len() == self.suspects.len();
        Due {
            unfit,
            gathers: self.sound.take_if(|(since, _)| is_settled && now.since(*since) >= GATHER_AFTER).is_some(),
        }
    }

    fn describe(&self, member: &str, handicap: Handicap, now: Instant) -> Option<(String, String)> {
        let suspect = self.suspects.get(member)?;
        let has_lasted = now.since(suspect.since) >= SLOW_AFTER;
        let has_led = suspect.led_at.is_some_and(|at| now.since(at) < FAR_NAMED_FOR);
        let (what, time, part) = match handicap {
            Handicap::Disk(time) => ("a synced write", time, "disk"),
            Handicap::Distance(time) if has_led => ("a round trip to a majority", time, "network"),
            Handicap::Stall(time) if has_lasted => ("an answer to another member", time, "host's CPU and memory"),
            _ => return None,
        };
        let ms = time.as_millis();
        Some((
            member.to_owned(),
            format!("{what} takes {ms} ms on {member}, so another member leads. Check its {part}"),
        ))
    }
}

fn buckets(view: &View) -> impl Iterator<Item = &Stream> {
    view.streams().filter(|stream| stream.name.starts_with(OWN_STREAMS))
}

impl Due {
    /// The chosen member, and the streams that this member moves there now.
    fn moves<'a>(&self, node: &str, view: &'a View, all: &Candidates) -> Option<(String, Vec<&'a str>)> {
        let incumbent = buckets(view).find(|stream| stream.name == LEASES)?.group.leader.as_deref()?;
        let to = all.choose(Some(incumbent)).leader?;
        let moves = |stream: &&Stream| match stream.group.leader.as_deref() {
            Some(leader) if leader == node => {
                let is_current = stream.group.replicas.iter().any(|replica| replica.name == to && replica.current);
                is_current && (self.gathers || self.unfit.contains_key(leader))
            }
            // The node of the chosen member may be away.
            Some(leader) => self.unfit.contains_key(leader) && (to == node || !all.timings.contains_key(&to)),
            None => false,
        };
        let streams = buckets(view).filter(moves).map(|stream| &*stream.name).collect();
        Some((to, streams))
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;
    use nodeproto::fitness::Timings;
    use serde_json::json;

    use super::*;

    const MEMBERS: [&str; 3] = ["n1", "n2", "n3"];
    const MOVED: &str = "KV_crewlet_ledger n1";

    fn candidates(n2_disk_ms: u64) -> Candidates {
        let mut all = Candidates::default();
        for member in MEMBERS.map(str::to_owned) {
            let timings = Timings {
                disk: Some(Duration::from_millis(if member == "n2" { n2_disk_ms } else { 1 })),
                round_trips: all.members.iter().map(|other| (other.clone(), Duration::ZERO)).collect(),
                ..Timings::default()
            };
            all.timings.insert(member.clone(), timings);
            all.members.insert(member);
        }
        all
    }

    /// The moves of a member after this time. n1 leads the leases, and n2 the ledger.
    fn moves(watch: &mut Watch, node: &str, all: &Candidates, is_sound: bool, after: Duration) -> String {
        let stream = |name: &str, leader: &str| {
            let others = MEMBERS.into_iter().filter(|name| *name != leader);
            let replicas = Vec::from_iter(others.map(|name| json!({"name": name, "current": true})));
            json!({"name": name, "state": {"last_seq": 1}, "cluster": {"leader": leader, "replicas": replicas}})
        };
        let streams = [stream(LEASES, "n1"), stream("KV_crewlet_ledger", "n2"), stream("of_a_program", "n2")];
        let view = serde_json::from_value(json!({"account_details": [{"stream_detail": streams}]})).unwrap();
        let (to, streams) = watch.due(all, is_sound, Env::seeded(1).now() + after).moves(node, &view, all).unwrap();
        Vec::from_iter(streams.into_iter().map(|stream| format!("{stream} {to}"))).concat()
    }

    #[tokio::test(start_paused = true)]
    async fn leader_with_a_wrong_clock_is_replaced_at_once() {
        let mut all = candidates(1);
        all.wrong_clocks.insert("n2".to_owned());
        assert_eq!(
            MEMBERS.map(|node| moves(&mut Watch::default(), node, &all, false, Duration::ZERO)),
            [MOVED, MOVED, ""]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn slow_leader_is_replaced_only_when_it_stays_slow() {
        let (mut watch, surveys) = (Watch::default(), [(0, 500), (1, 1), (2, 500), (3, 500)]);
        let moved = surveys.map(|(times, disk)| moves(&mut watch, "n1", &candidates(disk), false, SLOW_AFTER * times));
        assert_eq!(moved, ["", "", "", MOVED]);
    }

    #[tokio::test(start_paused = true)]
    async fn starved_leader_is_replaced_at_the_first_survey_that_shows_it() {
        let mut all = candidates(1);
        for timings in all.timings.values_mut() {
            timings.first_replies.insert("n2".to_owned(), Duration::from_millis(500));
        }
        assert_eq!(moves(&mut Watch::default(), "n1", &all, false, Duration::ZERO), MOVED);
    }

    #[tokio::test(start_paused = true)]
    async fn leaders_gather_only_after_a_sound_time() {
        let (mut watch, surveys) = (Watch::default(), [(0, true), (1, false), (2, true), (3, true)]);
        let moved =
            surveys.map(|(times, is_sound)| moves(&mut watch, "n2", &candidates(1), is_sound, GATHER_AFTER * times));
        assert_eq!(moved, ["", "", "", MOVED]);
    }
}
