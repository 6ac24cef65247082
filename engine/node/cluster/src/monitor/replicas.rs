//! Compares a member's replicas with those of the others, and names the buckets that have lost records.
//!
//! `docs/internals/cluster.md` has the rules. Uses [`crate::broker::System`]. Tests: in this file, and `engine/node/tests/node/faults/refill.rs`.

use std::time::Duration;

use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::faults::{ACCEPT_LOSS, Faults};
use engine::Unknown;
use engine::env::Instant;
use engine::store::Bucket;
use nodeproto::cluster::{Stream, View};
use nodeproto::fault::Kind;

use super::findings::{A_CATCH_UP, Round};
use super::suspicion::Suspicion;
use super::{Options, Own};
use crate::members::OWN_STREAMS;

/// The time between two comparisons that find no difference.
const COMPARE_INTERVAL: Duration = Duration::from_secs(60);
/// How much later than its leader a current replica may store a record.
const FOLLOWER_LAG: Duration = Duration::from_millis(500);

/// What a member remembers between two rounds.
#[derive(Default)]
pub(super) struct Comparison {
    agreed_at: Option<Instant>,
}

impl Comparison {
    /// `before` is what the member's own broker has just answered, if it has.
    pub(super) async fn look(
        &mut self,
        options: &Options,
        own: &Own,
        before: Option<&View>,
        round: &mut Round,
    ) -> Result<(), Unknown> {
        let Options { env, node, members, faults, .. } = options;
        let Some(before) = before else {
            self.agreed_at = None;
            own.suspicions.set_current(false);
            own.suspicions.set(Suspicion::FewerRecords, false, env.now());
            return Ok(());
        };
        // A member without a quorum falls behind.
        self.agreed_at.take_if(|at| round.has(&Kind::NoQuorum) || env.now().since(*at) >= COMPARE_INTERVAL);
        if self.agreed_at.is_some() {
            return Ok(());
        }
        let others = own.system.views_of(&options.others()).await?;
        let after = own.system.view().await?;
        let is_current = others.len() >= members.len() / 2 && has_reached(options, own, &after, &others).await?;
        own.suspicions.set_current(is_current);
        // A wrong clock explains why replicas expire differently.
        if round.has(&Kind::ClockOffset) {
            own.suspicions.set(Suspicion::FewerRecords, false, env.now());
            return Ok(());
        }
        let fewer = differing(before, &others, members.len(), Stream::lacks_records_of);
        let more = differing(&after, &others, members.len(), |own, other| other.lacks_records_of(own));
        self.agreed_at = (is_current && fewer.is_empty() && more.is_empty()).then(|| env.now());
        // A replica with more records may be the only sound one.
        own.suspicions.set(Suspicion::FewerRecords, !fewer.is_empty(), env.now());
        for (buckets, how) in [(&fewer, "fewer"), (&more, "more")] {
            for bucket in buckets {
                let detail = format!("the member {node} has {how} records of {bucket} than a majority of the members");
                let is_named = faults.all().iter().any(|it| it.kind == Kind::ReplicaDiffers && it.detail == detail);
                if is_named && fewer.contains(bucket) && own.suspicions.may_stop(Suspicion::FewerRecords, env.now()) {
                    own.system.distrust_store(detail.clone());
                }
                round.found(Kind::ReplicaDiffers, bucket, A_CATCH_UP, detail);
            }
        }
        Ok(())
    }
}

/// Whether the member's replicas get as far as those of the others were.
async fn has_reached(options: &Options, own: &Own, present: &View, others: &[View]) -> Result<bool, Unknown> {
    if present.incomplete(others, &[]).is_none() {
        return Ok(true);
    }
    options.env.sleep(FOLLOWER_LAG).await;
    Ok(own.system.view().await?.incomplete(others, &[]).is_none())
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
pub(super) async fn name_losses(faults: &Faults, fleet_store: &FleetStore) {
    for (_, bucket) in fleet_store.buckets() {
        if !bucket.notes().has_lost_records() {
            faults.clear(Kind::RecordsLost, bucket.name());
            continue;
        }
        // The description shows a bucket that was created again, or a sound leader.
        let Ok(_described) = bucket.stream_state(bucket.deadline()).await else { return };
        if bucket.notes().has_lost_records() {
            faults.raise(
                Kind::RecordsLost,
                bucket.name(),
                format!("its leader lacks acknowledged records. {ACCEPT_LOSS}"),
            );
        }
    }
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
