//! One line of waiters for each lease, in the order of arrival. Tasks of this process and clients of a node's API share
//! it.
//!
//! If every waiter polled, each would cost the brokers requests, and the fastest would win again and again. A queue in
//! the store would be fair, but would cost each waiter two more writes.
//!
//! So processes broadcast their places, and only the fleet's first waiter claims. The order is only a hint: the claim
//! decides, so a lost message costs time or fairness, and never gives a lease two holders.
//!
//! Uses `queue`. Protocol: "Waiting in line" in `docs/internals/leases.md`.
//! Tests: `engine/tests/engine/waiters.rs`, `engine/node/src/http/services/leases/tests`.

mod kept_places;
mod line;
mod outage;
mod queue;
mod queued;

use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use coordproto::lease::LeaseRequest;
use coordproto::waiters::WaiterNotice;

use self::line::WakeReason;
pub(super) use self::outage::Outage;
use self::queue::QueuedWaiter;
pub(super) use self::queue::{Listening, Peers, Queues};
pub use self::queued::QueuedLeases;
use super::Coordination;
use super::keeper::{Lease, ReservedName};
use crate::env::{Env, Instant};
use crate::lease::{ClaimMode, HandoverResult, LeaseClaim, Leases, Refusal, ReleaseAnswer, Tenure};
use crate::store::Store;

/// The longest pause between two claims of the first waiter. No message announces an expiry, and any message may be
/// lost.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a new waiter lets other nodes answer with their places. Only the first of the fleet should claim.
const NEW_WAITER_PAUSE: Duration = Duration::from_millis(5);

/// How often a node's first waiter reads the lease while other nodes are ahead. The read reveals an outage, and shows a
/// client that an earlier attempt of its own has won.
const CHECK_OWNER_INTERVAL: Duration = Duration::from_secs(1);

/// Stands in for the deadline of a wait that has no deadline.
const ENDLESS_WAIT: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);

/// The most requests that may wait in one process.
#[derive(Clone, Copy, Debug)]
pub struct WaitLimits {
    /// For one lease.
    pub of_one_lease: usize,
    /// For all leases together.
    pub of_all_leases: usize,
}

impl WaitLimits {
    /// Limits from their parts.
    pub fn new(of_one_lease: usize, of_all_leases: usize) -> WaitLimits {
        WaitLimits { of_one_lease, of_all_leases }
    }
}

/// Why a wait ended with neither a yes nor a no.
#[derive(Debug, PartialEq)]
pub enum WaitError {
    /// The process stops.
    Stopping,
    /// [`WaitLimits::of_one_lease`] is reached.
    LimitOfOneLease,
    /// [`WaitLimits::of_all_leases`] is reached.
    LimitOfAllLeases,
    /// A bad argument, or unknown.
    Store(Error),
}

impl<E: Into<Error>> From<E> for WaitError {
    fn from(error: E) -> WaitError {
        WaitError::Store(error.into())
    }
}

/// One request for a lease, from its arrival to its answer.
struct WaitingRequest<'a, S: Store> {
    coordination: &'a Coordination<S>,
    terms: &'a LeaseRequest,
    mode: ClaimMode,
    /// A request that comes again under this name keeps its place.
    caller: Arc<str>,
    until: Instant,
    limits: WaitLimits,
    is_stopping: &'a (dyn Fn() -> bool + Sync),
}

/// The fleet's first waiter, and its reason to claim now.
struct FirstInLine<'a, 'queues> {
    waiter: &'a QueuedWaiter<'queues>,
    cue: WakeReason,
}

/// The answer to one claim. A task of this process gets the lease's name with its grant.
struct ClaimAnswer<S: Store> {
    claim: LeaseClaim,
    reserved: Option<ReservedName<S>>,
}

impl<S: Store> ClaimAnswer<S> {
    fn token(&self) -> Option<u64> {
        match &self.claim {
            LeaseClaim::Held(tenure) => Some(tenure.token()),
            LeaseClaim::Refused(_) => None,
        }
    }
}

impl<S: Store> Coordination<S> {
    /// Waits in line for a lease that has its own deadline. Only a final error ends the wait.
    pub(super) async fn wait_in_line(&self, terms: &LeaseRequest) -> Result<Lease<S>, Error> {
        // A request in line may make no claim for a long time, so bad terms must be found now.
        self.0.leases.check_terms(terms)?;
        loop {
            let wait = WaitingRequest {
                coordination: self,
                terms,
                mode: ClaimMode::Reserved,
                // All tasks share one owner name. The task's id keeps one task from getting the place that another has
                // left.
                caller: format!("{:?}", tokio::task::try_id()).into(),
                until: self.0.env.now() + ENDLESS_WAIT,
                limits: WaitLimits { of_one_lease: usize::MAX, of_all_leases: usize::MAX },
                is_stopping: &|| false,
            };
            match wait.run().await {
                Ok(ClaimAnswer { claim: LeaseClaim::Held(tenure), reserved: Some(mut reserved) }) => {
                    reserved.listening = self.0.queues.held_here(terms.resource.name(), tenure.token());
                    return Ok(self.keep(tenure, terms.ttl, reserved));
                }
                Ok(_) => {}
                Err(WaitError::Store(error)) => return Err(error),
                Err(other) => unreachable!("it has no limit, and never stops: {other:?}"),
            }
        }
    }
}

impl<S: Store> WaitingRequest<'_, S> {
    fn env(&self) -> &Env {
        &self.coordination.0.env
    }

    fn queues(&self) -> &Queues {
        &self.coordination.0.queues
    }

    fn leases(&self) -> &Leases<S> {
        &self.coordination.0.leases
    }

    /// Claims the lease, and tries again up to `until`. Dropping the future ends the wait, and rolls a claim under way
    /// back.
    async fn run(&self) -> Result<ClaimAnswer<S>, WaitError> {
        let name = self.terms.resource.name();
        let join = || self.queues().join(name, self.caller.clone(), self.limits);
        let mut outage = Outage::default();
        // A client that repeats a request may hold the lease already. It must not line up behind the waiters for its
        // own lease.
        let joins_at_once = self.env().now() < self.until
            && self.queues().has_waiters(name)
            && (self.mode == ClaimMode::Reserved || !self.leases().delegated().names_owner(self.terms).await?);
        let waiter = if joins_at_once && let Ok(waiter) = join() {
            waiter
        } else {
            match self.claim(None).await {
                Ok(first) if first.token().is_some() || self.env().now() >= self.until => return Ok(first),
                Ok(_) => join()?,
                Err(error) if self.mode == ClaimMode::Reserved => {
                    let waiter = join()?;
                    Box::pin(self.outlast(error, &waiter, &mut outage)).await?;
                    waiter
                }
                Err(error) => return Err(error.into()),
            }
        };
        Box::pin(self.advance_in_line(waiter, outage)).await
    }

    /// Waits until this request is its node's first, and claims whenever it is the fleet's first.
    async fn advance_in_line(
        &self,
        mut waiter: QueuedWaiter<'_>,
        mut outage: Outage,
    ) -> Result<ClaimAnswer<S>, WaitError> {
        let env = self.env();
        let mut owner_checked_at = env.now();
        let mut pause = self.queues().peers().allow(NEW_WAITER_PAUSE, 1);
        loop {
            let _late = env.within(self.until, waiter.until_first_of_node()).await;
            if (self.is_stopping)() {
                return Err(WaitError::Stopping);
            }
            // A request whose deadline has passed may not be first in line, so it must not consume the first waiter's
            // cue.
            let cue = if env.now() < self.until { waiter.cue(self.until.min(env.now() + pause)).await } else { None };
            pause = POLL_INTERVAL / 2 + env.jitter(POLL_INTERVAL / 2);
            let answer = match cue {
                Some(cue) => {
                    let claim = Box::pin(self.claim(Some(FirstInLine { waiter: &waiter, cue })));
                    waiter.keep_place_during(claim).await.map(Some)
                }
                None if env.now() >= self.until => self.claim(None).await.map(Some),
                None if env.now() < owner_checked_at + CHECK_OWNER_INTERVAL => continue,
                None => {
                    let answer = self.claim_if_owner().await;
                    owner_checked_at = env.now();
                    answer
                }
            };
            if !matches!(answer, Ok(None)) {
                waiter.note_claim();
            }
            let answer = match answer {
                Ok(answer) => answer,
                Err(error) if self.mode == ClaimMode::Reserved => {
                    self.outlast(error, &waiter, &mut outage).await?;
                    continue;
                }
                // A client repeats its request, perhaps through another node.
                Err(error) => return Err(error.into()),
            };
            outage.end();
            waiter.set_stalled(false);
            let Some(answer) = answer else { continue };
            if let Some(token) = answer.token() {
                waiter.note_grant(token);
            }
            if answer.token().is_some() || env.now() >= self.until {
                return Ok(answer);
            }
        }
    }

    /// Pauses after an unknown answer, and lets other nodes go ahead until the store answers. A final error is returned.
    async fn outlast(&self, error: Error, waiter: &QueuedWaiter<'_>, outage: &mut Outage) -> Result<(), Error> {
        waiter.set_stalled(true);
        outage.pause(self.env(), self.terms.resource.name(), error).await
    }

    /// Reads the lease, and claims it if an earlier attempt of this client has won it.
    async fn claim_if_owner(&self) -> Result<Option<ClaimAnswer<S>>, Error> {
        let names_owner = self.leases().delegated().names_owner(self.terms).await?;
        // For a task, that owner is another task of its process.
        if !names_owner || self.mode == ClaimMode::Reserved {
            return Ok(None);
        }
        self.claim(None).await.map(Some)
    }

    /// Makes one claim. The fleet's first waiter passes its place and its cue, and a claim outside the line passes
    /// `None`.
    async fn claim(&self, first: Option<FirstInLine<'_, '_>>) -> Result<ClaimAnswer<S>, Error> {
        let mut reserved = None;
        if self.mode == ClaimMode::Reserved {
            match self.coordination.reserve_name(self.terms.resource.name()) {
                Ok(name) => reserved = Some(name),
                Err(refusal) => {
                    if let Some(FirstInLine { waiter, .. }) = first {
                        waiter.keep_place();
                    }
                    return Ok(ClaimAnswer { claim: LeaseClaim::Refused(refusal), reserved });
                }
            }
        }
        let claim = match first {
            Some(FirstInLine { waiter, cue }) => self.claim_as_first(waiter, cue).await?,
            None => Box::pin(self.claim_outside_line()).await?,
        };
        let reserved = reserved.filter(|_| matches!(claim, LeaseClaim::Held(_)));
        Ok(ClaimAnswer { claim, reserved })
    }

    async fn claim_outside_line(&self) -> Result<LeaseClaim, Error> {
        let leases = self.leases();
        let resource = &self.terms.resource;
        let known_token = leases.known_release(resource).map_or(0, |release| release.token);
        if let Some(release) = self.queues().take_release(resource.name(), known_token).await {
            leases.expect_release(resource, release);
        }
        leases.claim_as(self.terms, self.mode).await
    }

    /// The claim of the fleet's first waiter. It tells the holder what became of an offer.
    async fn claim_as_first(&self, waiter: &QueuedWaiter<'_>, cue: WakeReason) -> Result<LeaseClaim, Error> {
        let leases = self.leases();
        let resource = &self.terms.resource;
        let claim = match cue {
            WakeReason::Offered(offer) => {
                let answer = leases.claim_offered(self.terms, self.mode, offer).await?;
                // Another waiter may have replaced the tenure, and then answers itself.
                let has_rival = matches!(answer.claim, LeaseClaim::Refused(Refusal::Held { epoch, .. }) if epoch != Some(offer.token));
                if answer.has_replaced {
                    self.queues().tell_now(resource.name(), WaiterNotice::Replaced(offer.token));
                } else if !has_rival {
                    self.queues().tell_now(resource.name(), WaiterNotice::Declined(offer.token));
                }
                answer.claim
            }
            WakeReason::Released(Some(release)) => {
                leases.expect_release(resource, release);
                leases.claim_as(self.terms, self.mode).await?
            }
            WakeReason::Released(None) | WakeReason::Due => {
                leases.expect_record(resource);
                leases.claim_as(self.terms, self.mode).await?
            }
        };
        if matches!(claim, LeaseClaim::Refused(_)) {
            waiter.keep_place();
            leases.prepare_claim(self.terms);
        }
        Ok(claim)
    }
}

/// Releases a lease that a task of this process holds, and hands it to the first waiter.
///
/// It calls `free_name` before it wakes that waiter, which may be another task of this process.
pub(super) async fn release<S: Store>(
    queues: &Queues,
    leases: &Leases<S>,
    tenure: &Tenure,
    mut free_name: impl FnMut(),
) -> Result<ReleaseAnswer, Unknown> {
    let name = tenure.resource().name();
    let mut handover = HandoverResult::Unknown;
    let release = match queues.offer(name, tenure.last_version()) {
        Some(offer) => {
            let offer = async {
                // Only then, because an `acquire` in this process would replace the ended tenure ahead of the line.
                if queues.has_first_waiter(name) {
                    free_name();
                }
                handover = offer.await;
                handover
            };
            leases.hand_over(tenure, offer).await?
        }
        None => {
            if queues.listens_for(name) {
                queues.tell(name, &WaiterNotice::Releasing(tenure.token())).await;
            }
            leases.release(tenure).await?
        }
    };
    free_name();
    if handover != HandoverResult::Stored {
        queues.tell(name, &WaiterNotice::Released(tenure.token(), leases.known_release(tenure.resource()))).await;
    }
    Ok(release)
}
