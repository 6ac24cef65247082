//! Requests many leases in one call.
//!
//! Uses [`Leases::claim_all`](crate::lease::Leases::claim_all)'s bursts. Tests: `tests/src/cases/coordination.rs`.

use super::{Acquire, Coordination, Error, Request};
use crate::lease::Tenure;
use crate::store::Store;

/// # Many leases at once
impl<S: Store> Coordination<S> {
    /// Requests many leases, in bursts of up to 512. The answers are in the order of the requests.
    ///
    /// Each answer is that of [`Coordination::acquire_as`], so some leases may be held and others refused or unknown.
    /// After a burst with a timeout, the later requests are not sent, and their answers are unknown. Dropping the future
    /// releases every lease that it has got.
    ///
    /// ```
    /// # use engine::{Acquire, Request};
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), engine::Error> {
    /// # let fleet = engine::embedded().await?;
    /// let requests = (0..100).map(|number| Request::new(format!("seat:{number}")));
    /// let mut held = Vec::new();
    /// for answer in fleet.acquire_all(requests).await {
    ///     match answer {
    ///         Ok(Acquire::Held(seat)) => held.push(seat),
    ///         Ok(Acquire::Refused(refusal)) => println!("refused: {refusal}"),
    ///         Err(error) => println!("no answer: {error}"),
    ///     }
    /// }
    /// # assert_eq!(held.len(), 100);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn acquire_all(&self, requests: impl IntoIterator<Item = Request>) -> Vec<Result<Acquire<S>, Error>> {
        self.collect_answers(None, requests.into_iter().collect()).await
    }

    /// As [`Coordination::acquire_all`], with each answer that of [`Coordination::acquire_under`].
    pub async fn acquire_all_under(
        &self,
        presence: &Tenure,
        requests: impl IntoIterator<Item = Request>,
    ) -> Vec<Result<Acquire<S>, Error>> {
        self.collect_answers(Some(presence), requests.into_iter().collect()).await
    }

    async fn collect_answers(
        &self,
        presence: Option<&Tenure>,
        requests: Vec<Request>,
    ) -> Vec<Result<Acquire<S>, Error>> {
        let mut answers = Vec::with_capacity(requests.len());
        Box::pin(self.acquire_each(presence, requests, |index, answer| answers.push((index, answer)))).await;
        answers.sort_unstable_by_key(|(index, _)| *index);
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    /// As [`Coordination::acquire_all`]. `answered` gets each answer as soon as it is known, with its request's index.
    pub(super) async fn acquire_each(
        &self,
        presence: Option<&Tenure>,
        requests: Vec<Request>,
        mut answered: impl FnMut(usize, Result<Acquire<S>, Error>),
    ) {
        let mut valid = Vec::with_capacity(requests.len());
        let mut indexes_of_valid = Vec::with_capacity(requests.len());
        for (index, request) in requests.into_iter().enumerate() {
            match self.terms_of(request) {
                Ok(terms) => {
                    valid.push(terms);
                    indexes_of_valid.push(index);
                }
                Err(bad_name) => answered(index, Err(bad_name.into())),
            }
        }
        let claim = |terms| self.claim_and_keep(presence, terms);
        let pass_on = |among_valid: usize, answer: Result<_, _>| {
            answered(indexes_of_valid[among_valid], answer.map_err(Error::from))
        };
        self.0.leases.claim_in_bursts(&valid, claim, pass_on).await;
    }
}
