//! What only buckets on NATS have: replicas, sizes, and leases that outlast the process.
//!
//! Uses [`NatsBucket`]. Tests: `engine/node/tests/node/members.rs`, `engine/node/tests/node/process/leases.rs`.

use coordproto::answer::Unknown;
use coordproto::jetstream::info::ReplicaState;
use coordproto::key::KeyClass;
use coordproto::slot::{DUTIES, LEASES, Slot};
use engine::store::Bucket;
use engine::store::any::AnyBucket;
use engine::store::nats::NatsBucket;
use futures_util::future::try_join_all;

/// The buckets of all slots, in the order of the table.
pub struct NatsBuckets(Vec<(&'static Slot, NatsBucket)>);

impl NatsBuckets {
    /// `None` if these buckets are of another store.
    pub(super) fn among(buckets: &[(&'static Slot, AnyBucket)]) -> Option<NatsBuckets> {
        let on_nats = buckets.iter().map(|(slot, bucket)| Some((*slot, bucket.downcast::<NatsBucket>()?.clone())));
        on_nats.collect::<Option<_>>().map(NatsBuckets)
    }

    /// Every slot with its bucket.
    pub fn all(&self) -> &[(&'static Slot, NatsBucket)] {
        &self.0
    }

    /// The bucket of a slot.
    pub fn of(&self, slot: &Slot) -> &NatsBucket {
        &self.0.iter().find(|(open, _)| open.name == slot.name).expect("all slots are open").1
    }

    /// Deletes the leases of the classes `seat`, `node` and `worker`. Call it only before the first claim of the store's only
    /// node: another holder would not notice.
    ///
    /// # Errors
    /// Unknown. The leases then end after their TTL.
    pub async fn forget_leases(&self) -> Result<(), Unknown> {
        self.of(&LEASES).purge_everything().await?;
        // The holders of other classes live outside this process, and go on working.
        let workers = KeyClass::parse("worker").expect("it is made of literal bytes").filter();
        let duties = self.of(&DUTIES);
        let through = duties.stream_state(duties.deadline()).await?.last_seq;
        duties.purge_all(&workers, through).await
    }

    /// The replicas of every bucket, by the bucket's name. A broker outside a cluster has none.
    ///
    /// # Errors
    /// Unknown, also when one bucket has no leader.
    pub async fn replicas(&self) -> Result<Vec<(String, Vec<ReplicaState>)>, Unknown> {
        let requests = self.0.iter().map(|(_, bucket)| async move {
            let replicas = bucket.replica_states().await?;
            Ok((bucket.name().to_owned(), replicas))
        });
        try_join_all(requests).await
    }

    /// The replicas of one bucket, in one request. A caller that increments `turn` at each call cycles through all buckets.
    ///
    /// # Errors
    /// Unknown, also when the bucket has no leader.
    pub async fn replicas_in_turn(&self, turn: usize) -> Result<Vec<ReplicaState>, Unknown> {
        let (_, bucket) = &self.0[turn % self.0.len()];
        bucket.replica_states().await
    }
}
