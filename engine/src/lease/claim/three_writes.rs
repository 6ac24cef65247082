//! The general claim, in three writes: win the record, bump the counter, commit the token.
//!
//! A grant needs a record that names one owner, and a fencing token that no other owner gets. The record and the
//! counter are in different buckets, and no write covers both. If every claimer simply bumped the counter first, 32
//! rivals would use up 32 tokens for one grant.
//!
//! So a claim first wins the record, without a token, and only the winner bumps. It then commits the token over the
//! revision of its win, which fails if another claim has replaced the record meanwhile.
//!
//! ```text
//! round trip   1              2              3      4
//!              read record    win record     bump   commit
//!              gate or clock  read counter
//! ```
//!
//! Uses [`admission`](super::admission) and [`writes`](super::writes). Proof: "How a claim works" in
//! `docs/internals/leases.md`. Tests: `tests/src/cases/lease_claim.rs`.

use coordproto::answer::Error;
use coordproto::lease::ends_by_age;
use futures_util::future::{join, try_join};

use super::admission::{Admission, CounterRead, RoundReads};
use super::{ClaimAttempt, RoundOutcome};
use crate::store::{Bucket, Put};

impl<B: Bucket> ClaimAttempt<'_, B> {
    pub(super) async fn claim_in_three_writes(&mut self) -> Result<RoundOutcome, Error> {
        let mut reads = self.read_record().await?;
        if let Admission::EndsRound(outcome) = self.admit(&mut reads).await? {
            return Ok(outcome);
        }
        self.win_bump_and_commit(reads).await
    }

    /// The three writes, for a claim that was admitted. The faster protocols fall back to them.
    pub(super) async fn win_bump_and_commit(&mut self, reads: RoundReads) -> Result<RoundOutcome, Error> {
        let inner = self.inner;
        let terms = self.terms;
        let predecessor = self.prepare_record(reads.found);
        self.rollback.record.preferred.clone_from(&terms.preferred);
        let value = self.rollback.record.encode();

        self.rollback.arm(predecessor);
        let read_counter = async {
            match reads.counter {
                CounterRead::Done(counter) => Ok(counter),
                CounterRead::Skipped => inner.read_counter(&terms.resource).await,
            }
        };
        let (win, counter) = join(self.put_record(value, predecessor.revision), read_counter).await;
        self.note_win(&win);
        let won_revision = match win? {
            Put::Stored(revision) => revision,
            Put::Conflict(known_version) => return Ok(RoundOutcome::Retry(known_version)),
        };

        let declare_protocol = async {
            if ends_by_age(terms.resource.class()) {
                inner.declare_protocol().await?;
            }
            Ok(())
        };
        let (token, ()) = try_join(inner.issue_token(terms, counter?, predecessor.epoch), declare_protocol).await?;

        self.commit(won_revision, token).await
    }
}
