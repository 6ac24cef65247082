//! Which member leads the buckets: none whose clock is wrong, and in a sound cluster the same one for all.
//!
//! The death of any other member then needs no election. See decision 57. Tests: in this file, and
//! `engine/node/tests/node/faults/elections.rs`.

use std::time::Duration;

use coordproto::clock::{Offsets, TOLERATED};
use coordproto::cluster::{Stream, View};
use engine::env::Instant;
use futures_util::future::join_all;

use super::{Options, Own};

/// How long a cluster is sound before its leaders move. A rolling restart then moves them once, at its end.
const GATHER_AFTER: Duration = Duration::from_secs(120);
/// What the names of the fleet's streams begin with, and the one whose leader gets the others. Renewals must not be disturbed.
const OWN_STREAMS: &str = "KV_crewlet_";
const LEASES: &str = "KV_crewlet_leases";

/// What a member remembers between two rounds.
#[derive(Default)]
pub(super) struct Watch {
    /// The leader of the leases, and since when it leads a sound cluster.
    sound: Option<(String, Instant)>,
}

impl Watch {
    pub(super) async fn look(&mut self, options: &Options, own: &Own, view: &View, offsets: &Offsets, is_sound: bool) {
        let hand_over = |(stream, to): (String, String)| async move {
            match own.membership.hand_over(&stream, &to).await {
                Ok(()) => tracing::info!(stream, to, "bucket_leader_moved"),
                Err(unknown) => tracing::debug!(%unknown, "bucket_leader_not_moved"),
            }
        };
        join_all(self.moves(&options.node, view, offsets, is_sound, options.env.now()).into_iter().map(hand_over))
            .await;
    }

    /// The streams that this member hands over now, each with its next leader.
    fn moves(
        &mut self,
        node: &str,
        view: &View,
        offsets: &Offsets,
        is_sound: bool,
        now: Instant,
    ) -> Vec<(String, String)> {
        let first = view.streams().find(|stream| stream.name == LEASES).and_then(|stream| stream.group.leader.as_ref());
        self.sound = first
            .filter(|_| is_sound)
            .map(|first| self.sound.take().filter(|(known, _)| known == first).unwrap_or_else(|| (first.clone(), now)));
        let gathers = self.sound.take_if(|(_, since)| now.since(*since) >= GATHER_AFTER).map(|(first, _)| first);
        let is_wrong = |member: &str| {
            offsets.is_confirmed()
                && offsets.members().any(|(name, ahead)| name == member && ahead.unsigned_abs() > TOLERATED)
        };
        let next = |stream: &Stream| {
            let leader = stream.group.leader.as_deref()?;
            let mut current =
                stream.group.replicas.iter().filter(|replica| replica.current).map(|replica| &replica.name);
            match (leader == node, is_wrong(leader)) {
                (true, true) => current.find(|name| !is_wrong(name)).cloned(),
                (true, false) => current.find(|name| Some(*name) == gathers.as_ref()).cloned(),
                // The node of that member may be of an older release.
                (false, true) => (!is_wrong(node)).then(|| node.to_owned()),
                (false, false) => None,
            }
        };
        let own = view.streams().filter(|stream| stream.name.starts_with(OWN_STREAMS));
        own.filter_map(|stream| Some((stream.name.clone(), next(stream)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use coordproto::clock::Span;
    use engine::env::Env;
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;

    /// The moves of a member after this time. n1 leads the leases, and n2 the ledger.
    fn moves(watch: &mut Watch, node: &str, n2_ahead: i64, is_sound: bool, after: Duration) -> Vec<String> {
        let stream = |name: &str, leader: &str| {
            let others = ["n1", "n2", "n3"].into_iter().filter(|name| *name != leader);
            let replicas = Vec::from_iter(others.map(|name| json!({"name": name, "current": true})));
            json!({"name": name, "state": {"last_seq": 1}, "cluster": {"leader": leader, "replicas": replicas}})
        };
        let streams = [stream(LEASES, "n1"), stream("KV_crewlet_ledger", "n2"), stream("of_a_program", "n2")];
        let view = serde_json::from_value(json!({"account_details": [{"stream_detail": streams}]})).unwrap();
        let clock = |(name, second): (&str, i64)| (Span::at(Timestamp::from_second(second).unwrap()), name.to_owned());
        let offsets = Offsets::new(Timestamp::UNIX_EPOCH, [("n1", 0), ("n2", n2_ahead), ("n3", 0)].map(clock));
        let moves = watch.moves(node, &view, &offsets, is_sound, Env::seeded(1).now() + after);
        moves.into_iter().map(|(stream, to)| format!("{stream} {to}")).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn leader_with_a_wrong_clock_is_replaced_at_once() {
        let of = |node, ahead| moves(&mut Watch::default(), node, ahead, false, Duration::ZERO).concat();
        assert_eq!([of("n2", 20), of("n3", -20), of("n2", 2)], ["KV_crewlet_ledger n1", "KV_crewlet_ledger n3", ""]);
    }

    #[tokio::test(start_paused = true)]
    async fn leaders_gather_only_after_a_sound_time() {
        let mut watch = Watch::default();
        let rounds = [(0, true), (1, false), (2, true), (3, true)];
        let moved = rounds.map(|(times, is_sound)| moves(&mut watch, "n2", 0, is_sound, GATHER_AFTER * times).concat());
        assert_eq!(moved, ["", "", "", "KV_crewlet_ledger n1"]);
    }
}
