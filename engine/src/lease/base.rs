//! Keeps the base of one bucket's fencing tokens, and says whether a stored claim may be granted.
//!
//! A token is the base plus the claim's revision. A bucket that loses writes gives out its revisions again, so the
//! revision alone would repeat tokens. It can lose them only when its leader changes or restarts, and each such *term*
//! gets a new base, above every token of the last one.
//!
//! Asking the store before each claim would triple its cost. So a process *opens* the base by a quorum, and then
//! *checks* it with two plain reads beside its claims.
//!
//! Uses [`coordproto::record::token_base`]. Proof: "Fencing tokens" in `docs/internals/leases.md`. Tests:
//! `tests/src/cases/lease_tokens.rs`, `tests/tests/lease_terms/mod.rs`.

use std::cmp;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::Key;
use coordproto::lease::KnownVersion;
use coordproto::listing::KeyVersion;
use coordproto::record::token_base::{self, BaseRecord, LeaderTerm, START_MAX, TermState};
use coordproto::slot::Slot;
use futures_util::future::try_join;
use parking_lot::Mutex;

use super::CONFLICTS_MAX;
use super::held::SendTime;
use crate::broadcast::Broadcast;
use crate::env::{Env, Instant};
use crate::failover;
use crate::priority::Priority;
use crate::store::modify::{FirstRequest, ModifyStep, modify};
use crate::store::{Bucket, ExpectedRevision, PutAnswer, WriteContent};

/// How long a check lasts. A bucket that loses writes is away for longer, and a restore waits this long.
pub const CHECK_LIFETIME: Duration = Duration::from_secs(1);

/// A claim starts the next check when the last one is this old. The rest of its lifetime is for the reply.
const CHECK_INTERVAL: Duration = Duration::from_millis(700);

const OPERATION: &str = "open base";

/// The base of one bucket, as this process knows it.
pub(super) struct TokenBase<B> {
    bucket: B,
    epochs: B,
    key: Key,
    /// Half of the bucket's age. No record that is written during an opening expires before the opening ends.
    opening_lifetime: Duration,
    /// Counts the losses of the connection.
    link: Broadcast,
    /// `None` before the first opening.
    last_opening: Mutex<Option<BaseOpening>>,
    openings_begun: AtomicU64,
    /// Held by the caller that opens the base, so that concurrent claims share its result.
    opening_lock: tokio::sync::Mutex<()>,
    /// Held by the task that makes a check.
    check_lock: Arc<tokio::sync::Mutex<()>>,
}

/// What the last opening has found, and the checks since.
#[derive(Clone)]
struct BaseOpening {
    number: u64,
    base: u64,
    ceiling: u64,
    term: Arc<LeaderTerm>,
    opened: SendTime,
    checked: SendTime,
    /// Whether a check has found another term or base.
    is_outdated: bool,
    connection_losses: u64,
    /// How often the store had gone back to an older copy.
    restarts: u64,
}

impl BaseOpening {
    fn covers(&self, revision: u64) -> bool {
        self.base.saturating_add(revision) <= self.ceiling
    }
}

impl<B: Bucket> TokenBase<B> {
    /// The base of `bucket`, which keeps its records for at least `age`. It sends nothing.
    pub(super) fn new(slot: &Slot, bucket: B, age: Duration, epochs: B, link: Broadcast) -> Arc<TokenBase<B>> {
        Arc::new(TokenBase {
            bucket,
            epochs,
            key: token_base::key(slot),
            opening_lifetime: age / 2,
            link,
            last_opening: Mutex::default(),
            openings_begun: AtomicU64::new(0),
            opening_lock: tokio::sync::Mutex::default(),
            check_lock: Arc::default(),
        })
    }

    fn env(&self) -> &Env {
        self.bucket.env()
    }

    /// The last base that this process has seen, 0 for none. It may have been replaced.
    pub(super) fn last_known(&self) -> u64 {
        self.last_opening.lock().as_ref().map_or(0, |opening| opening.base)
    }

    /// How often this process has lost its connection.
    pub(super) fn connection_losses(&self) -> u64 {
        self.link.losses()
    }

    fn lasts(&self, opening: &BaseOpening) -> bool {
        !opening.is_outdated
            && opening.opened.elapsed(self.env()) < self.opening_lifetime
            && opening.connection_losses == self.link.losses()
            && opening.restarts == self.bucket.notes().restarts()
    }

    fn is_checked(&self, opening: &BaseOpening) -> bool {
        self.lasts(opening) && opening.checked.elapsed(self.env()) < CHECK_LIFETIME
    }

    fn opening_if(&self, is_enough: impl Fn(&BaseOpening) -> bool) -> Option<BaseOpening> {
        self.last_opening.lock().as_ref().filter(|opening| is_enough(opening)).cloned()
    }

    /// The base of an opening that lasts.
    pub(super) async fn current(&self) -> Result<u64, Unknown> {
        Ok(self.open_unless(0, |opening| self.lasts(opening)).await?.base)
    }

    /// The base for a claim that replaces the record at `revision`. The claim's token will be above the record's.
    pub(super) async fn above(&self, revision: u64, token: Option<u64>) -> Result<u64, Unknown> {
        let opening = match token {
            // The token has a later base if it is higher than this base allows.
            Some(token) => {
                let base_min = token.saturating_sub(revision);
                self.open_unless(base_min, |opening| self.lasts(opening) && opening.base >= base_min).await?
            }
            // Whatever replaced the last tenure has not kept its token, which may have had a later base.
            None => {
                let begun = self.openings_begun.load(Ordering::SeqCst);
                self.open_unless(0, |opening| opening.number > begun).await?
            }
        };
        Ok(opening.base)
    }

    /// Whether the bucket has lost no write since this version was learnt. Otherwise its revision may name a live lease.
    pub(super) async fn vouches_for(self: &Arc<Self>, version: KnownVersion) -> Result<bool, Unknown> {
        if self.current().await? != version.base {
            return Ok(false);
        }
        let is_checked = || self.opening_if(|opening| opening.base == version.base && self.is_checked(opening));
        if is_checked().is_none() {
            self.refresh_check();
            self.await_check().await;
        }
        Ok(is_checked().is_some())
    }

    /// Whether the claim that was stored under `base` at `revision` may be granted. If not, the base has changed.
    pub(super) async fn confirms(self: &Arc<Self>, base: u64, revision: u64) -> Result<bool, Unknown> {
        let begun = self.openings_begun.load(Ordering::SeqCst);
        let decides = |opening: &BaseOpening| {
            // An opening that began after the write needs no lifetime, because a base never returns.
            let is_after_write = opening.number > begun;
            match opening.base.cmp(&base) {
                cmp::Ordering::Greater => true,
                cmp::Ordering::Equal => (is_after_write || self.is_checked(opening)) && opening.covers(revision),
                // Another process has written the claim, and may know a later base than this one.
                cmp::Ordering::Less => is_after_write,
            }
        };
        if let Some(opening) = self.opening_if(decides) {
            return Ok(opening.base == base);
        }
        // The check may have ended during the write. Another one costs less than an opening.
        self.refresh_check();
        self.await_check().await;
        let opening = self.open_unless(0, decides).await?;
        if !decides(&opening) {
            let cause = Cause::Stale { answered: opening.ceiling, known: base.saturating_add(revision) };
            return Err(Unknown::settled(OPERATION, self.key.as_str(), cause));
        }
        Ok(opening.base == base)
    }

    /// Starts a check in the background, if the last one will end soon and none is under way.
    pub(super) fn refresh_check(self: &Arc<Self>) {
        let now = self.env().now();
        let is_due = |opening: &BaseOpening| now.since(opening.checked.at) >= CHECK_INTERVAL && self.lasts(opening);
        let Some(opening) = self.opening_if(is_due) else { return };
        let Ok(under_way) = self.check_lock.clone().try_lock_owned() else { return };
        let base = self.clone();
        // The claim that starts it is usually granted before its end, and the next claims need its result.
        self.env().detach(Priority::Renewal.run(async move {
            if let Err(unknown) = base.check(opening).await {
                tracing::debug!(%unknown, "token_base_unchecked");
            }
            drop(under_way);
        }));
    }

    async fn await_check(&self) {
        drop(self.check_lock.lock().await);
    }

    async fn check(&self, opening: BaseOpening) -> Result<(), Unknown> {
        let sent = SendTime::now(self.env());
        // A later reply would be of no use.
        let by = sent.at + CHECK_LIFETIME;
        let reads = try_join(self.epochs.read(&self.key, by), self.bucket.term(by));
        let (stored, observed) = self.env().within(by, reads).await.map_err(|_| self.unknown(Cause::Timeout))??;
        // An opening reports a record that cannot be read.
        let unchanged = self.decode(stored.as_ref()).into_iter().find(|record| {
            record.base == opening.base && record.serves(&observed.term) && observed.term.continues(&opening.term)
        });
        if let Some(current) = self.last_opening.lock().as_mut().filter(|current| current.number == opening.number) {
            match unchanged {
                Some(record) => {
                    current.checked = sent;
                    current.ceiling = current.ceiling.max(record.ceiling);
                }
                None => current.is_outdated = true,
            }
        }
        Ok(())
    }

    /// The last opening if it `is_enough`. Otherwise a new one, whose base is at least `base_min`.
    async fn open_unless(
        &self,
        base_min: u64,
        is_enough: impl Fn(&BaseOpening) -> bool,
    ) -> Result<BaseOpening, Unknown> {
        if let Some(opening) = self.opening_if(&is_enough) {
            return Ok(opening);
        }
        let by = self.bucket.deadline();
        // Boxed, because few claims come here.
        Box::pin(async {
            let locked = self.env().within(by, self.opening_lock.lock()).await;
            let _one_opening = locked.map_err(|_| self.unknown(Cause::Timeout))?;
            if let Some(opening) = self.opening_if(&is_enough) {
                return Ok(opening);
            }
            let opened = Priority::Renewal.run(self.open(base_min, by)).await;
            let opening = opened.map_err(|unknown| unknown.during(OPERATION, self.key.as_str()))?;
            *self.last_opening.lock() = Some(opening.clone());
            Ok(opening)
        })
        .await
    }

    /// Reads the base by a quorum. It stores a new one after a change of the term, and raises a ceiling that is near.
    async fn open(&self, base_min: u64, by: Instant) -> Result<BaseOpening, Unknown> {
        if base_min > START_MAX {
            return Err(self.unknown(Cause::undecodable("a lease has a token too close to 2^53")));
        }
        let number = self.openings_begun.fetch_add(1, Ordering::SeqCst) + 1;
        let opened = SendTime::now(self.env());
        let connection_losses = self.link.losses();
        let earlier = self.last_opening.lock().clone();
        let read = failover::by_quorum(async { self.epochs.read(&self.key, by).await });
        let (mut stored, mut observed) = try_join(Box::pin(read), self.describe(by)).await?;
        let mut is_behind_barrier = false;
        for _ in 0..CONFLICTS_MAX {
            let record = self.decode(stored.as_ref())?;
            let restarts = self.bucket.notes().restarts();
            let has_gone_back = earlier.as_ref().is_some_and(|earlier| {
                let is_unanswered_loss = earlier.restarts != restarts && earlier.base == record.base;
                is_unanswered_loss || record.base < earlier.base || record.ceiling < earlier.ceiling
            });
            let next = if record.serves(&observed.term) && record.base >= base_min && !has_gone_back {
                record.with_more_room(observed.stream.last_seq)
            } else if is_behind_barrier {
                // If `epochs` has gone back too, this process may know of higher tokens than its record.
                let base = earlier.as_ref().map_or(record.base, |earlier| earlier.base.max(record.base));
                let ceiling = earlier.as_ref().map_or(record.ceiling, |earlier| earlier.ceiling.max(record.ceiling));
                Some(BaseRecord { base, ceiling, ..record.clone() }.rebased(&observed, base_min))
            } else {
                // The description may be a deposed leader's.
                observed = self.describe_behind_barrier(by).await?;
                is_behind_barrier = true;
                continue;
            };
            if let Some(next) = &next {
                let revision = stored.as_ref().map_or(0, |version| version.revision);
                if let PutAnswer::Conflict(other) = self.store(next, revision).await? {
                    // The rival may have seen a later term.
                    stored = other;
                    is_behind_barrier = false;
                    continue;
                }
                if next.base != record.base {
                    tracing::debug!(bucket = self.bucket.name(), base = next.base, "token_base_changed");
                }
            }
            let BaseRecord { base, ceiling, .. } = next.unwrap_or(record);
            return Ok(BaseOpening {
                number,
                base,
                ceiling,
                term: Arc::new(observed.term),
                opened,
                checked: opened,
                is_outdated: false,
                connection_losses,
                restarts,
            });
        }
        Err(self.unknown(Cause::Contended { rounds: CONFLICTS_MAX }))
    }

    /// The bucket's term. Within [`failover::wait`], it waits for a connection as a read does.
    async fn describe(&self, by: Instant) -> Result<TermState, Unknown> {
        let mut waits = 0;
        loop {
            match self.bucket.term(by).await {
                Err(unknown) if failover::should_retry(self.env(), &unknown) && self.env().now() < by => {}
                answer => return answer,
            }
            crate::store::back_off(self.env(), waits, 0).await;
            waits += 1;
        }
    }

    async fn describe_behind_barrier(&self, by: Instant) -> Result<TermState, Unknown> {
        let barrier = self.bucket.barrier(by).await?;
        let observed = self.describe(by).await?;
        if observed.stream.last_seq < barrier.revision {
            return Err(self.unknown(Cause::Stale { answered: observed.stream.last_seq, known: barrier.revision }));
        }
        Ok(observed)
    }

    async fn store(&self, record: &BaseRecord, revision: u64) -> Result<PutAnswer, Unknown> {
        match self.epochs.put(&self.key, WriteContent::Value(record.encode()), ExpectedRevision::At(revision)).await {
            Ok(put) => Ok(put),
            // A base that is stored late harms no claim, so nothing is in doubt for the caller.
            Err(Error::Unknown(unknown)) => Err(self.unknown(unknown.cause)),
            Err(Error::BadArgument(error)) => Err(self.unknown(Cause::TooLarge(error.to_string().into()))),
        }
    }

    /// Only a new handle creates a missing record, because the store may need a migration first.
    fn decode(&self, stored: Option<&KeyVersion>) -> Result<BaseRecord, Unknown> {
        let value = stored.and_then(|version| version.value.as_deref());
        let value = value.ok_or_else(|| self.unknown(Cause::BucketLost(self.epochs.name().into())))?;
        BaseRecord::decode(value).map_err(|cause| self.unknown(cause))
    }

    fn unknown(&self, cause: Cause) -> Unknown {
        Unknown::settled(OPERATION, self.key.as_str(), cause)
    }
}

/// Makes every later token of both buckets higher than `floor`. A claim under an earlier base can still be granted for
/// [`CHECK_LIFETIME`].
///
/// # Errors
/// Unknown: call it again.
pub async fn raise_bases<B: Bucket>(epochs: &B, floor: u64) -> Result<(), Error> {
    for slot in token_base::SLOTS {
        let raise = |stored: Option<&bytes::Bytes>| {
            let record = stored.map_or_else(|| Ok(BaseRecord::above(floor)), |value| BaseRecord::decode(value))?;
            Ok(ModifyStep::Put(WriteContent::Value(record.raised_to(floor).encode()), ()))
        };
        modify(epochs, &token_base::key(slot), FirstRequest::Reading, ("raise base", slot.name), raise).await?;
    }
    Ok(())
}
