//! Claims many resources in one call.
//!
//! A broker pays for each time that it wakes up, so the claims leave in bursts, and share their socket writes. Each is
//! still a claim of its own, with its own rounds, rollback and answer.
//!
//! Uses [`expected`](crate::lease::expected) to read the records of a burst together. Tests:
//! `tests/src/cases/lease_many.rs`.

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::lease::LeaseRequest;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};

use super::{ClaimMode, LeaseClaim};
use crate::lease::operation::LeaseOperation;
use crate::lease::{Leases, Tenure};
use crate::metrics::answers::OperationEnd;
use crate::store::Store;

/// The most claims in one burst. A larger one would wait in the connection's queue, and use up its deadline there.
const CLAIMS_PER_BURST: usize = 512;

impl<S: Store> Leases<S> {
    /// Claims many resources, in bursts of up to 512. The answers are in the order of the requests.
    ///
    /// Each answer is that of [`Leases::claim`], so some claims may be granted and others refused or unknown. After a
    /// burst with a timeout, the later requests are not sent, and their answers are unknown.
    ///
    /// It renews nothing, so a lease of the first burst is as old as the whole call when it returns. Dropping the future
    /// rolls back the claims under way, and leaves the granted leases to expire.
    pub async fn claim_all(&self, requests: &[LeaseRequest]) -> Vec<Result<LeaseClaim, Error>> {
        self.collect_claims(requests, |terms| self.claim_as(terms, ClaimMode::Own)).await
    }

    /// As [`Leases::claim_all`], with each answer that of [`Leases::claim_under`].
    pub async fn claim_all_under(
        &self,
        presence: &Tenure,
        requests: &[LeaseRequest],
    ) -> Vec<Result<LeaseClaim, Error>> {
        self.collect_claims(requests, |terms| self.claim_under(presence, terms)).await
    }

    async fn collect_claims<'a, F: Future<Output = Result<LeaseClaim, Error>>>(
        &self,
        requests: &'a [LeaseRequest],
        claim: impl Fn(&'a LeaseRequest) -> F,
    ) -> Vec<Result<LeaseClaim, Error>> {
        let mut answers = Vec::with_capacity(requests.len());
        self.claim_in_bursts(requests, claim, |index, answer| answers.push((index, answer))).await;
        answers.sort_unstable_by_key(|(index, _)| *index);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Runs `claim` for each request. `answered` gets each answer as soon as it is known, with its request's index.
    pub(crate) async fn claim_in_bursts<'a, T, F: Future<Output = Result<T, Error>>>(
        &self,
        requests: &'a [LeaseRequest],
        claim: impl Fn(&'a LeaseRequest) -> F,
        mut answered: impl FnMut(usize, Result<T, Error>),
    ) {
        let mut indexes = 0..requests.len();
        let mut has_timed_out = false;
        for burst in requests.chunks(CLAIMS_PER_BURST) {
            self.inner.read_ahead(burst).await;
            let mut claims = FuturesUnordered::new();
            for (terms, index) in burst.iter().zip(&mut indexes) {
                claims.push(claim(terms).map(move |answer| (index, answer)));
            }
            while let Some((index, answer)) = claims.next().await {
                has_timed_out |= matches!(answer, Err(Error::Unknown(Unknown { cause: Cause::Timeout, .. })));
                answered(index, answer);
            }
            // Each further burst would probably wait for a whole deadline too.
            if has_timed_out {
                break;
            }
        }
        for index in indexes {
            answered(index, Err(self.unsent(&requests[index])));
        }
    }

    /// The answer to a request that is not sent. Bad terms stay a bad argument, because a retry cannot help them.
    fn unsent(&self, terms: &LeaseRequest) -> Error {
        if let Err(bad_terms) = self.check_terms(terms) {
            return bad_terms;
        }
        self.count_unsent(LeaseOperation::Claim, OperationEnd::Timeout);
        Unknown::settled("claim", terms.resource.name(), Cause::Timeout).into()
    }
}
