//! The ten methods that a program uses. Their module is declared first, so they lead the page of [`Coordination`].
//!
//! Uses `waiters`, `shards` and `budget`. Tests: `tests/src/cases/coordination.rs`, `engine/examples`.

use std::time::Duration;

use coordproto::key::{KeyClass, Resource};
use coordproto::lease::{LeaseRequest, ends_by_age};
use coordproto::record::lease::TenureValue;
use serde_json::Value;

use super::keeper::Lease;
use super::waiters::Outage;
use super::{Acquire, Coordination, Error, JoinShards, Observer, OpenBudget, Request, Watch};
use crate::failover;
use crate::lease::{LeaseView, check_has_deadline};
use crate::priority::Priority;
use crate::store::Store;

/// The longest pause between two requests for a seat or a presence that another node holds.
const SEAT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// # Locks, elections, shards and budgets
impl<S: Store> Coordination<S> {
    /// Requests a lease, without waiting for its holder. The engine renews it until it is released, dropped or lost.
    ///
    /// A name is `class:name`, for example `lock:report`. The TTL of a seat or a node is at most
    /// [`CoordinationOptions::lease_ttl`](super::CoordinationOptions::lease_ttl). Any other TTL is at most three hours.
    /// Each is in whole milliseconds.
    ///
    /// # Errors
    /// An invalid name or TTL; or unknown. After an unknown, the engine releases a lease that the broker may have granted.
    pub async fn acquire(&self, name: &str, ttl: Duration) -> Result<Acquire<S>, Error> {
        self.acquire_as(Request { ttl, ..Request::new(name) }).await
    }

    /// Waits until the lease is free, and takes it: a fair lock. To stop waiting, drop the future, for example in a timeout.
    ///
    /// Waiters get it in the order of their arrival, across tasks, processes and HTTP clients. A task that calls again within
    /// five seconds of a timeout keeps its place, unless it was first and left no time for a claim. Waiters for a seat or a node
    /// have no order.
    ///
    /// The wait outlasts an outage of the brokers, and logs `lease_wait_interrupted` once. Waiters of processes that reach the
    /// brokers go ahead meanwhile.
    ///
    /// ```
    #[doc = include_str!("../../examples/lock.rs")]
    /// ```
    ///
    /// # Errors
    /// An invalid name or TTL, or an error that is not [retriable](Error::is_retriable).
    pub async fn wait_for(&self, name: &str, ttl: Duration) -> Result<Lease<S>, Error> {
        let resource = Resource::parse(name)?;
        if !ends_by_age(resource.class()) {
            return Ok(Box::pin(self.wait_in_line(&LeaseRequest::new(resource, self.owner(), ttl))).await?);
        }
        let terms = self.terms_of(Request { ttl, ..Request::new(name) })?;
        let mut outage = Outage::default();
        loop {
            match Box::pin(self.claim_and_keep(None, &terms)).await {
                Ok(Acquire::Held(lease)) => return Ok(lease),
                Ok(Acquire::Refused(_)) => outage.end(),
                Err(error) => {
                    outage.pause(&self.0.env, name, error).await?;
                    continue;
                }
            }
            let wait = SEAT_POLL_INTERVAL / 2 + self.0.env.jitter(SEAT_POLL_INTERVAL / 2);
            self.0.env.sleep(wait).await;
        }
    }

    /// Waits to become the leader of an election, as [`Coordination::wait_for`] waits for a lock.
    ///
    /// [Observers](Coordination::observe) see `value`, such as an address, from the grant until the tenure ends. The leader
    /// changes it with [`Lease::proclaim`], and resigns with [`Lease::release`]. It must stop leading at [`Lease::lost`].
    ///
    /// ```
    #[doc = include_str!("../../examples/election.rs")]
    /// ```
    ///
    /// # Errors
    /// As [`Coordination::wait_for`], a seat or a node, or a value that is too large for a record, which holds about 1 MB.
    pub async fn campaign(&self, name: &str, ttl: Duration, value: &str) -> Result<Lease<S>, Error> {
        let resource = Resource::parse(name)?;
        check_has_deadline(&resource)?;
        let meta = Some(TenureValue::meta(self.owner(), value));
        Ok(Box::pin(self.wait_in_line(&LeaseRequest { meta, ..LeaseRequest::new(resource, self.owner(), ttl) }))
            .await?)
    }

    /// Follows an election: [`Observer::next`] returns each leader and each of its values.
    ///
    /// # Errors
    /// An invalid name, or that of a seat or a node.
    pub fn observe(&self, name: &str) -> Result<Observer, Error> {
        let resource = Resource::parse(name)?;
        check_has_deadline(&resource)?;
        Ok(Observer::new(self.clone(), resource))
    }

    /// Joins a group of processes that share these shards: partitions, tenants or devices. Await the result for
    /// [`Shards`](super::Shards), which yields this process's share as fenced leases.
    ///
    /// - Shares differ by at most one. A join moves only the newcomer's share, and a leave only the leaver's.
    /// - A holder is [asked](super::Shard::recalled) to give a shard back, and finishes its work first.
    /// - The shards of a dead process move after [the TTL](JoinShards::ttl) and up to five more seconds.
    /// - While the brokers do not answer, nothing moves. If that outlasts a lease, its shard is [lost](super::Shard::lost).
    ///
    /// Each process needs a [name](crate::Connect::node) of its own, as the random default is. A second one with the same name waits
    /// until the first has left, or has been dead for a TTL.
    ///
    /// A group's name is any text of 1 to 256 bytes. A group meets no other group or lock.
    /// A shard's name is any text but the empty one. A name that is given twice counts once.
    ///
    /// ```
    #[doc = include_str!("../../examples/shards.rs")]
    /// ```
    pub fn shards(&self, group: &str, names: impl IntoIterator<Item: ToString>) -> JoinShards<S> {
        JoinShards::new(self.clone(), group, names.into_iter().map(|name| name.to_string()).collect())
    }

    /// Opens a spending limit that all processes share. Set its ceilings on the result, and await it for a [`Budget`](super::Budget).
    ///
    /// Days begin at midnight in `zone`, such as `Europe/Berlin` or `UTC`. The first process stores the zone, and another zone is
    /// an error. The name is any text of 1 to 256 bytes. A budget meets no other one, and cannot touch the spend of
    /// a Crewlet fleet. For many tenants, use one budget with [accounts](super::Budget::account).
    ///
    /// ```
    #[doc = include_str!("../../examples/budget.rs")]
    /// ```
    pub fn budget(&self, name: &str, zone: &str) -> OpenBudget<S> {
        OpenBudget::new(self.clone(), name, zone)
    }

    /// The current holder of a lease. On a cluster, a quorum confirms the answer, which costs a write.
    ///
    /// # Errors
    /// An invalid name, or unknown.
    pub async fn holder(&self, name: &str) -> Result<Option<LeaseView>, Error> {
        let resource = self.0.leases.resource(name)?;
        Ok(failover::by_quorum(self.0.leases.get(&resource)).await?)
    }

    /// The live leases of a class, for example `lock`. On a cluster, a quorum confirms the list, which costs a write.
    ///
    /// # Errors
    /// An invalid class, or unknown. The list is never short.
    pub async fn list(&self, class: &str) -> Result<Vec<LeaseView>, Error> {
        Ok(self.0.leases.list_by_quorum(&KeyClass::parse(class)?).await?)
    }

    /// Watches the leases of a class. See [`Watch::changed`] and [`Watch::updated`].
    ///
    /// # Errors
    /// An invalid class.
    pub fn watch(&self, class: &str) -> Result<Watch<S>, Error> {
        Ok(Watch::new(self.clone(), KeyClass::parse(class)?))
    }

    /// Announces this node with a status. [`Coordination::list`] of `node` shows it.
    /// A fleet of `crewlet` nodes does not count a program as one of them.
    ///
    /// # Errors
    /// As [`Coordination::acquire`].
    pub async fn announce(&self, status: Value) -> Result<Acquire<S>, Error> {
        let request = Request { ttl: self.lease_ttl(), status: Some(status), ..Request::new(self.0.presence.name()) };
        let answer = Priority::Renewal.run(self.acquire_as(request)).await?;
        if let Acquire::Held(presence) = &answer {
            *self.0.announced.lock() = Some(presence.handle().clone());
        }
        Ok(answer)
    }
}
