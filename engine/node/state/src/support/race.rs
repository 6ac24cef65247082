//! Work that an event cuts off. Tests: those of its callers.

use std::pin::Pin;
use std::task::{Context, Poll};

pin_project_lite::pin_project! {
    /// An `async fn` would hold both futures twice, and each held seat has several of these.
    pub struct Unless<E, W> { #[pin] end: E, #[pin] work: W }
}

/// Runs `work`, unless `end` comes first. It polls `end` first.
pub fn unless<E: Future, W: Future>(end: E, work: W) -> Unless<E, W> {
    Unless { end, work }
}

impl<E: Future, W: Future> Future for Unless<E, W> {
    type Output = Option<W::Output>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let both = self.project();
        if both.end.poll(context).is_ready() { Poll::Ready(None) } else { both.work.poll(context).map(Some) }
    }
}
