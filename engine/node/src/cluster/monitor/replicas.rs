//! Compares a member's replicas with those of the others, and names the buckets that have lost records.
//!
//! `docs/internals/cluster.md` has the rules. Uses [`engine::broker::System`]. Tests: in this file, and `engine/node/tests/node/faults/refill.rs`.

use std::time::Duration;

use coordproto::cluster::{Stream, View};
use coordproto::fault::Kind;
use engine::Unknown;
use engine::env::Instant;
use engine::store::Bucket;

use super::findings::{A_CATCH_UP, Round};
use super::{Options, Own};
use crate::cluster::members::OWN_STREAMS;
use crate::observe::faults::{ACCEPT_LOSS, Faults};
use crate::plane::{Plane, on};

/// The time between two comparisons that find no difference.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);

/// What a member remembers between two rounds.
#[derive(Default)]
pub(super) struct Comparison {
    agreed_at: Option<Instant>,
}

impl Comparison {
    pub(super) async fn look(
        &mut self,
        options: &Options,
        own: &Own,
        before: &View,
        round: &mut Round,
    ) -> Result<(), Unknown> {
        let Options { env, node, members, faults, .. } = options;
        if self.agreed_at.is_some_and(|at| env.now().since(at) < COMPARE_INTERVAL) {
            return Ok(());
        }
        let (others, after) = (own.system.views_of(&options.others()).await?, own.system.view().await?);
        let fewer = differing(before, &others, members.len(), Stream::lacks_records_of);
        let more = differing(&after, &others, members.len(), |own, other| other.lacks_records_of(own));
        self.agreed_at = (fewer.is_empty() && more.is_empty()).then(|| env.now());
        for (buckets, how) in [(&fewer, "fewer"), (&more, "more")] {
            for bucket in buckets {
                let detail = format!("the member {node} has {how} records of {bucket} than a majority of the members");
                let is_named = faults.all().iter().any(|it| it.kind == Kind::ReplicaDiffers && it.detail == detail);
                // A replica with more records may be the only sound one.
                if is_named && fewer.contains(bucket) {
                    own.system.distrust_store(detail.clone());
                }
                round.found(Kind::ReplicaDiffers, bucket, A_CATCH_UP, detail);
            }
        }
        Ok(())
    }
}

/// The buckets whose replica here `differs` from those of a majority.
fn differing<'a>(
    own: &'a View,
    others: &[View],
    members: usize,
    differs: fn(&Stream, &Stream) -> bool,
) -> Vec<&'a str> {
    let is_outvoted = |stream: &&Stream| {
        let same =
            others.iter().flat_map(View::streams).filter(|other| other.group.raft_group == stream.group.raft_group);
        same.filter(|other| differs(stream, other)).count() > members / 2
    };
    let streams = own.streams().filter(|stream| stream.name.starts_with(OWN_STREAMS));
    streams.filter(is_outvoted).map(|stream| stream.name.trim_start_matches("KV_")).collect()
}

/// Names the buckets in which a write has shown a loss. Without an answer, a fault stays as it is.
pub(super) async fn name_losses(faults: &Faults, plane: &Plane) {
    on!(plane, store => for (_, bucket) in store.buckets() {
        if !bucket.notes().has_lost_records() {
            faults.clear(Kind::RecordsLost, bucket.name());
            continue;
        }
        // The description shows a bucket that was created again, or a sound leader.
        let Ok(_described) = bucket.standing(bucket.deadline()).await else { return };
        if bucket.notes().has_lost_records() {
            faults.raise(Kind::RecordsLost, bucket.name(), format!("its leader lacks acknowledged records. {ACCEPT_LOSS}"));
        }
    });
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A replica whose oldest record was written `first` seconds after 1970.
    fn view((messages, first, last): (u64, i64, u64)) -> View {
        let state = json!({"messages": messages, "first_seq": first, "first_ts": jiff::Timestamp::from_second(first).unwrap(), "last_seq": last});
        let streams = [json!({"name": "KV_crewlet_ledger", "state": state, "cluster": {"raft_group": "g"}})];
        serde_json::from_value(json!({"account_details": [{"stream_detail": streams}]})).unwrap()
    }

    #[test]
    fn replica_is_incomplete_behind_an_earlier_reading_or_with_a_hole() {
        let is_incomplete = |own| view(own).incomplete(&[view((90, 1, 90))], &[view((99, 1, 99))]).is_some();
        assert_eq!([(90, 1, 90), (89, 1, 89), (98, 1, 99)].map(is_incomplete), [false, true, true]);
    }

    #[test]
    fn replica_differs_only_from_a_majority_and_beyond_lag_and_expiry() {
        let sound = (100, 1, 100);
        for (own, third, differs) in [
            ((99, 1, 100), sound, true),
            ((50, 51, 100), sound, true),
            ((99, 1, 100), (99, 1, 100), false),
            ((90, 1, 90), sound, false),
            ((95, 6, 100), sound, false),
            ((10, 1, 101), sound, false),
        ] {
            let found = differing(&view(own), &[view(sound), view(third)], 3, Stream::lacks_records_of).concat();
            assert_eq!(found, if differs { "crewlet_ledger" } else { "" }, "{own:?}");
        }
    }
}
