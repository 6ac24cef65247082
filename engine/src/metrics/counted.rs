//! Counts one operation: its answer and its time. See `docs/internals/architecture.md`.
//!
//! Uses [`crate::env`]. Tests: `engine/tests/engine/metrics.rs`.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use coordproto::answer::Unknown;

use super::answers::{AnswerCounts, OperationEnd, OperationError};
use super::histogram::LatencyHistogram;
use crate::env::{Env, Instant};

thread_local! {
    /// Whether this thread is polling an operation. An operation that another one calls is a step of it, and is not counted.
    static IS_IN_OPERATION: Cell<bool> = const { Cell::new(false) };
}

/// Restores [`IS_IN_OPERATION`], also after a panic.
struct OperationGuard {
    /// Whether an outer operation was being polled already.
    is_nested: bool,
}

impl Drop for OperationGuard {
    fn drop(&mut self) {
        IS_IN_OPERATION.set(self.is_nested);
    }
}

pin_project_lite::pin_project! {
    /// An operation that counts itself. An `async fn` in its place would store the work twice.
    #[must_use = "an operation runs when it is awaited"]
    pub struct CountedOperation<'a, F, T> {
        #[pin]
        work: F,
        is_no: fn(&T) -> bool,
        timer: OperationTimer<'a>,
    }
}

struct OperationTimer<'a> {
    env: &'a Env,
    answers: &'a AnswerCounts,
    times: &'a LatencyHistogram,
    /// Set from the first poll to the answer.
    began: Option<Instant>,
}

impl OperationTimer<'_> {
    // Otherwise the cost of each operation depends on how the compiler divides the crate.
    #[inline(always)]
    fn end(&mut self, answer: Option<OperationEnd>) {
        if let (Some(began), Some(answer)) = (self.began.take(), answer) {
            self.answers.add(answer);
            self.times.add(self.env.now().since(began));
        }
    }

    #[cold]
    fn cancel(&mut self) {
        self.end(Some(OperationEnd::Cancelled));
    }
}

impl Drop for OperationTimer<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.began.is_some() {
            self.cancel();
        }
    }
}

impl<'a, F: Future<Output = Result<T, E>>, T, E> CountedOperation<'a, F, T> {
    /// Every value counts as yes, unless [`CountedOperation::no_if`] selects it.
    #[inline]
    pub(crate) fn new(env: &'a Env, answers: &'a AnswerCounts, times: &'a LatencyHistogram, work: F) -> Self {
        CountedOperation { work, is_no: |_| false, timer: OperationTimer { env, answers, times, began: None } }
    }

    /// Selects the values that count as no.
    #[inline]
    pub fn no_if(mut self, is_no: fn(&T) -> bool) -> Self {
        self.is_no = is_no;
        self
    }
}

impl<F: Future<Output = Result<T, E>>, T, E: OperationError> Future for CountedOperation<'_, F, T> {
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<T, E>> {
        let this = self.project();
        let guard = OperationGuard { is_nested: IS_IN_OPERATION.replace(true) };
        if !guard.is_nested && this.timer.began.is_none() {
            this.timer.began = Some(this.timer.env.now());
        }
        let result = ready!(this.work.poll(context));
        this.timer.end(match &result {
            Ok(value) if (this.is_no)(value) => Some(OperationEnd::No),
            Ok(_) => Some(OperationEnd::Yes),
            Err(error) => error.answer(),
        });
        Poll::Ready(result)
    }
}

/// Public only for the benches, which measure the counting without a store.
#[derive(Default)]
#[non_exhaustive]
pub struct CountingBench(AnswerCounts, LatencyHistogram);

impl CountingBench {
    /// Counts an operation that waits once for its reply, and does nothing else.
    pub fn count(&self, env: &Env) {
        let mut has_waited = false;
        let work = std::future::poll_fn(|_| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(Ok::<_, Unknown>(true)),
            false => Poll::Pending,
        });
        let mut counted = CountedOperation::new(env, &self.0, &self.1, work).no_if(|is_yes| !is_yes);
        let mut context = Context::from_waker(Waker::noop());
        while Pin::new(std::hint::black_box(&mut counted)).poll(&mut context).is_pending() {}
    }
}
