//! Shares named shards among the processes of a group, each as a lease with a fencing token.
//!
//! A group is a fleet of its own below a prefix of the bucket `duties`, and a shard is a seat there.
//! `member` runs the [`balancer`](super::balancer), whose header has the steps of a move. `shard` keeps each granted
//! lease until its worker drops it, and `waiting` passes the grants to the program.
//!
//! Tests: `engine/tests/engine/shards.rs`, `loadgen shards`.

mod member;
mod shard;
mod waiting;

use std::collections::BTreeSet;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::BadArgument;
use coordproto::jetstream::ages::BucketAges;
use coordproto::key::{KeyPrefix, Resource, shortened};
use coordproto::placement::Placement;
use coordproto::slot::{AGE_MIN, DUTY_TTL_MAX};
use futures_util::future::BoxFuture;
use tokio::sync::{oneshot, watch};

pub use self::shard::Shard;
use self::shard::ShardGrants;
use self::waiting::WaitingShards;
use super::balancer::SeatCatalog;
use super::{Coordination, Error};
use crate::lease::GroupTerms;
use crate::slots::buckets::Buckets;
use crate::store::Store;
use crate::store::nats::NatsStore;
use crate::tasks;

/// How long the record of a shard lasts while its process renews only once. It is at least four TTLs, and at most three hours.
const BOUND_TTL: Duration = Duration::from_secs(15 * 60);

/// The settings with which a process joins a group. Await it to join. See [`Coordination::shards`].
#[must_use = "await it to join the group"]
pub struct JoinShards<S: Store = Buckets<NatsStore>> {
    coordination: Coordination<S>,
    group: String,
    names: BTreeSet<String>,
    version: u64,
    ttl: Duration,
    renews_once: bool,
}

impl<S: Store> JoinShards<S> {
    pub(super) fn new(coordination: Coordination<S>, group: &str, names: BTreeSet<String>) -> JoinShards<S> {
        let ttl = coordination.lease_ttl().min(DUTY_TTL_MAX);
        JoinShards { coordination, group: group.to_owned(), names, version: 0, ttl, renews_once: false }
    }

    /// The version of these names. Default: 0. Raise it whenever the names change: see [`Shards::set_names`].
    pub fn version(mut self, version: u64) -> JoinShards<S> {
        self.version = version;
        self
    }

    /// How long the shards of a dead process stay held. Default: the handle's [lease TTL](crate::Connect::lease_ttl), 45 s.
    /// It is between 100 ms and three hours.
    ///
    /// Each process has its own, so a deploy can change it. An outage of the brokers can end every
    /// lease if it lasts two thirds of the TTL, and their election takes up to 10 s.
    pub fn ttl(mut self, ttl: Duration) -> JoinShards<S> {
        self.ttl = ttl;
        self
    }

    /// Renews all shards of a process with one write. Otherwise each shard takes three writes in each TTL.
    ///
    /// Each process chooses for itself. A crash still costs one TTL. With a TTL above 45 minutes, it changes nothing.
    pub fn renew_once_per_process(mut self) -> JoinShards<S> {
        self.renews_once = true;
        self
    }

    fn join(self) -> Result<Shards, Error> {
        let names = watch::Sender::new(Arc::new(ShardNames::checked(self.version, self.names)?));
        if !(AGE_MIN..=DUTY_TTL_MAX).contains(&self.ttl) {
            let rule = format!("at least {AGE_MIN:?}, and at most 3 h");
            return Err(BadArgument::new("ttl", format!("{:?}", self.ttl), rule).into());
        }
        // A TTL is a whole number of milliseconds.
        let ttl = self.ttl - Duration::from_nanos(u64::from(self.ttl.subsec_nanos() % 1_000_000));
        let seat_ttl = BOUND_TTL.max(BucketAges::FACTOR_MIN * ttl).min(DUTY_TTL_MAX);
        let ages = BucketAges::new(ttl, seat_ttl).filter(|_| self.renews_once);
        let terms = GroupTerms { prefix: KeyPrefix::group(&self.group)?, ttl, ages };
        let group = self.coordination.open_group(&self.group, terms)?;
        let waiting = Arc::new(WaitingShards::default());
        let (has_granted, granted) = watch::channel(());
        let grants = ShardGrants { env: group.env().clone(), waiting: waiting.clone(), has_granted };
        let (has_left, left) = oneshot::channel::<()>();
        let member = member::run(self.group, group, names.subscribe(), grants);
        // The member outlives a dropped handle until its shards are given back, and keeps an embedded broker alive until then.
        self.coordination.env().clone().detach(async move {
            Box::pin(member).await;
            drop((self.coordination, has_left));
        });
        Ok(Shards { names, waiting, granted, left })
    }
}

impl<S: Store> IntoFuture for JoinShards<S> {
    type Output = Result<Shards, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async { self.join() })
    }
}

/// This process as a member of a group. [`Shards::next`] yields its share, one [`Shard`] at a time.
///
/// Dropping it leaves the group in the background. When `main` returns, the process waits up to three seconds for that, but its
/// runtime cancels the workers first. To let them finish, await [`Shards::leave`].
#[must_use = "dropping it leaves the group"]
pub struct Shards {
    /// The member leaves when this is dropped.
    names: watch::Sender<Arc<ShardNames>>,
    waiting: Arc<WaitingShards>,
    /// Signals each grant.
    granted: watch::Receiver<()>,
    left: oneshot::Receiver<()>,
}

impl Shards {
    /// Waits for the next shard that this process gets. The only process of a group gets its first after a quarter of a second.
    /// Otherwise that takes about two seconds, so that processes that start together take only their shares. While the brokers
    /// do not answer, it keeps waiting.
    ///
    /// The process asks for shards from the first call on, so keep calling it. A shard that waits here for five seconds goes to
    /// another process, and this one gets no further shard until its next call. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Shard {
        loop {
            if let Some(shard) = self.waiting.pick_up() {
                return shard;
            }
            if self.granted.changed().await.is_err() {
                tasks::end_with_runtime().await;
                panic!("the runtime in which this process joined its group has ended");
            }
        }
    }

    /// Changes the names of the group's shards. A shard that is no longer among them is [recalled](Shard::recalled).
    ///
    /// The names are not stored, so give them to each process. Meanwhile each shard goes to a process that names it, and
    /// none has two holders.
    ///
    /// # Errors
    /// An invalid name, a lower version than this process has, or other names under its version. Nothing changes then.
    pub fn set_names(&self, version: u64, names: impl IntoIterator<Item: ToString>) -> Result<(), Error> {
        let next = ShardNames::checked(version, names.into_iter().map(|name| name.to_string()).collect())?;
        let mut result = Ok(());
        self.names.send_if_modified(|known| {
            let is_newer = next.version > known.version;
            if is_newer {
                *known = Arc::new(next);
            } else if next != **known {
                let rule = format!("a change needs a version above {}", known.version);
                result = Err(BadArgument::new("version", version.to_string(), rule).into());
            }
            is_newer
        });
        result
    }

    /// Leaves the group: recalls each shard, waits until its [`Shard`] is dropped, and hands it to the other processes.
    ///
    /// It waits without a limit, so the calling task must not own a [`Shard`] itself. A shard whose release gets no answer moves
    /// after its TTL.
    pub async fn leave(self) {
        let Shards { names, left, .. } = self;
        drop(names);
        let _has_left = left.await;
    }
}

/// One version of a group's names.
#[derive(PartialEq)]
struct ShardNames {
    version: u64,
    names: BTreeSet<String>,
    /// Every process may hold every shard.
    anywhere: Placement,
}

impl ShardNames {
    fn checked(version: u64, names: BTreeSet<String>) -> Result<ShardNames, BadArgument> {
        for name in &names {
            if name.is_empty() {
                return Err(BadArgument::new("shard", "", "a name cannot be empty"));
            }
            Resource::parse(&format!("seat:{name}"))
                .map_err(|error| BadArgument::new("shard", shortened(name), error.rule))?;
        }
        Ok(ShardNames { version, names, anywhere: Placement::default() })
    }
}

impl SeatCatalog for ShardNames {
    /// Every shard that a live process names gets a holder, also while another process has a higher version.
    fn epoch(&self) -> Option<u64> {
        None
    }

    fn placement(&self, seat: &str) -> Option<&Placement> {
        self.names.contains(seat).then_some(&self.anywhere)
    }

    fn seats(&self) -> Box<dyn Iterator<Item = (&str, &Placement)> + Send + '_> {
        Box::new(self.names.iter().map(|name| (name.as_str(), &self.anywhere)))
    }
}
