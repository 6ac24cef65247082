//! Counts tokens once for each id. An attempt writes the id's record first, and only the one that has written it counts.
//!
//! Uses the ledger's `ChargeIds`. See `docs/internals/budgets.md`. Tests: `engine/node/src/http/services/charges/tests.rs`.

use std::time::Duration;

use coordproto::answer::{BadArgument, Cause, Error, Landing, Unknown};
use coordproto::record::charge::{ChargeProgress, ChargeRecord};
use tokio::sync::oneshot;

use super::Coordination;
use crate::backoff::Backoff;
use crate::failover;
pub use crate::slots::budgets::SETTLE_TIMEOUT;
use crate::slots::ledger::ChargeIds;
use crate::store::{NewestVersion, Store};

/// How long a repeat waits for an attempt that is under way, and how often it looks.
const RESULT_WAIT_MAX: Duration = Duration::from_secs(2);
const RESULT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a request with an id has neither a yes nor a no.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IdError {
    /// An invalid argument. Nothing was counted.
    #[error(transparent)]
    BadArgument(#[from] BadArgument),
    /// The id belongs to another request.
    #[error("an earlier request with this id has another seat or another number of tokens")]
    Reused,
    /// This request has counted nothing, and never will.
    #[error(transparent)]
    Unanswered(Unknown),
    /// The tokens may be counted. Repeat the request.
    #[error(transparent)]
    InDoubt(Unknown),
}

impl From<Error> for IdError {
    fn from(error: Error) -> IdError {
        match error {
            Error::BadArgument(error) => error.into(),
            Error::Unknown(unknown) if unknown.landing == Landing::Settled => IdError::Unanswered(unknown),
            Error::Unknown(unknown) => IdError::InDoubt(unknown),
        }
    }
}

#[doc(hidden)]
impl<S: Store> Coordination<S> {
    /// Runs `count` and stores its result, or returns the result of an earlier attempt with this id. It outlives its caller.
    ///
    /// An error of `count` frees the id, unless it `is_in_doubt`.
    ///
    /// # Errors
    /// That of `count`, or an [`IdError`].
    pub async fn count_once<E: From<IdError> + Send + 'static>(
        &self,
        attempt: (String, ChargeRecord),
        count: impl Future<Output = Result<ChargeProgress, E>> + Send + 'static,
        is_in_doubt: fn(&E) -> bool,
    ) -> Result<ChargeProgress, E> {
        self.count_once_among(self.ledger().charge_ids(), attempt, count, is_in_doubt).await
    }

    /// As [`Coordination::count_once`], among the `ids` of any budget.
    pub(super) async fn count_once_among<E: From<IdError> + Send + 'static>(
        &self,
        ids: ChargeIds<S::Bucket>,
        (id, mut record): (String, ChargeRecord),
        count: impl Future<Output = Result<ChargeProgress, E>> + Send + 'static,
        is_in_doubt: fn(&E) -> bool,
    ) -> Result<ChargeProgress, E> {
        let coordination = self.clone();
        let asked_id = id.clone();
        let (reply, replied) = oneshot::channel();
        self.env().detach(failover::wait(self.env(), async move {
            let mut own_version = None;
            let is_stored = match coordination.take_id(&ids, &id, &record, &mut own_version).await {
                Ok(Some(earlier)) => {
                    let _caller_may_be_gone = reply.send(answer_repeat(&id, earlier, &record).map_err(E::from));
                    return;
                }
                Err(Error::BadArgument(error)) => {
                    let _caller_may_be_gone = reply.send(Err(IdError::from(error).into()));
                    return;
                }
                Err(Error::Unknown(unknown)) => {
                    // Without the record, nothing is known of earlier attempts.
                    drop(reply.send(Err(IdError::InDoubt(unknown.clone().after(Landing::InFlight)).into())));
                    // A write in doubt may have taken the id. It must be freed, because nothing was counted.
                    record.progress = ChargeProgress::Void;
                    unknown.landing == Landing::Settled || coordination.store_result(&ids, &id, &record, None).await
                }
                Ok(None) => {
                    let counted = failover::wait_until(Some(coordination.env().now() + SETTLE_TIMEOUT), count).await;
                    record.progress = match &counted {
                        Ok(progress) => progress.clone(),
                        Err(error) if is_in_doubt(error) => ChargeProgress::InDoubt,
                        Err(_) => ChargeProgress::Void,
                    };
                    // The record comes first, so that a repeat after the reply finds the result.
                    let is_stored =
                        failover::wait_until(None, coordination.store_result(&ids, &id, &record, own_version)).await;
                    drop(reply.send(counted));
                    is_stored
                }
            };
            if !is_stored {
                coordination.keep_storing(&ids, &id, &record).await;
            }
        }));
        self.wait_for_reply(&asked_id, replied).await?
    }

    pub(super) fn env(&self) -> &crate::env::Env {
        &self.0.env
    }

    /// The reply of a task that goes on without its caller.
    pub(super) async fn wait_for_reply<T>(&self, id: &str, replied: oneshot::Receiver<T>) -> Result<T, IdError> {
        let cause = match self.env().within(self.env().now() + failover::ELECTION_TIMEOUT, replied).await {
            Ok(Ok(reply)) => return Ok(reply),
            // The process shuts down.
            Ok(Err(_)) => Cause::Disconnected,
            Err(_) => Cause::Timeout,
        };
        Err(IdError::InDoubt(Unknown::in_flight("request", id, cause)))
    }

    /// Takes the id, or returns the record of an earlier attempt. It waits a moment for one that is under way.
    async fn take_id(
        &self,
        ids: &ChargeIds<S::Bucket>,
        id: &str,
        record: &ChargeRecord,
        own_version: &mut Option<NewestVersion>,
    ) -> Result<Option<ChargeRecord>, Error> {
        let until = self.env().now() + self.allow_for_distance(RESULT_WAIT_MAX, 8);
        loop {
            match Box::pin(ids.note_charge_over(id, record, own_version)).await? {
                Some(earlier) if earlier.progress == ChargeProgress::Begun && self.env().now() < until => {}
                found => return Ok(found),
            }
            self.env().sleep(RESULT_POLL_INTERVAL).await;
        }
    }

    /// Writes the end of an attempt. Returns whether the store has answered.
    async fn store_result(
        &self,
        ids: &ChargeIds<S::Bucket>,
        id: &str,
        record: &ChargeRecord,
        mut own_version: Option<NewestVersion>,
    ) -> bool {
        let Err(error) = Box::pin(ids.note_charge_over(id, record, &mut own_version)).await else { return true };
        tracing::debug!(%error, "charge_result_unanswered");
        false
    }

    async fn keep_storing(&self, ids: &ChargeIds<S::Bucket>, id: &str, record: &ChargeRecord) {
        let mut backoff = Backoff::default();
        let until = self.env().now() + SETTLE_TIMEOUT;
        while self.env().now() < until {
            backoff.wait(self.env()).await;
            if self.store_result(ids, id, record, None).await {
                return;
            }
        }
        tracing::warn!(id, "charge_result_not_stored");
    }
}

/// The answer to a request whose id an earlier attempt has.
pub(super) fn answer_repeat(id: &str, earlier: ChargeRecord, asked: &ChargeRecord) -> Result<ChargeProgress, IdError> {
    if (&earlier.seat, earlier.tokens) != (&asked.seat, asked.tokens) {
        return Err(IdError::Reused);
    }
    let cause = match earlier.progress {
        ChargeProgress::Begun => Cause::EarlierUnfinished,
        ChargeProgress::InDoubt | ChargeProgress::Void => Cause::EarlierInDoubt,
        result => return Ok(result),
    };
    Err(IdError::InDoubt(Unknown::in_flight("repeat", id, cause)))
}
