//! Measures the requests of one operation.
//!
//! The measurement follows the task, and also work that [outlives its caller](crate::tasks::detach). Requests of other
//! tasks are not counted, unless they are measured there. Tests: in this file.

use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;

tokio::task_local! {
    static METER: CostMeter;
}

/// The requests and bytes of one operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperationCost {
    /// Requests sent, without re-sends.
    pub requests: u64,
    /// Sequential round trips: how often a request started while no other request of the operation was pending.
    pub rounds: u64,
    /// Reads that were sent again.
    pub resends: u64,
    /// Bytes sent.
    pub bytes_out: u64,
    /// Bytes received, deliveries included.
    pub bytes_in: u64,
}

/// The meter of one operation.
#[derive(Clone, Default)]
pub struct CostMeter(Arc<Mutex<MeterState>>);

#[derive(Default)]
struct MeterState {
    cost: OperationCost,
    pending_requests: u32,
}

impl CostMeter {
    /// Runs `work` and returns its cost. A nested measurement also counts for the outer one.
    pub async fn measure<F: Future>(work: F) -> (F::Output, OperationCost) {
        let meter = CostMeter::default();
        let output = METER.scope(meter.clone(), work).await;
        let cost = meter.0.lock().cost;
        let _ = METER.try_with(|outer| outer.absorb(cost));
        (output, cost)
    }

    /// Runs `work` with the calling task's meter, in any task.
    pub(crate) fn carried<F: Future>(work: F) -> impl Future<Output = F::Output> {
        let meter = METER.try_with(CostMeter::clone).ok();
        async move {
            match meter {
                Some(meter) => METER.scope(meter, work).await,
                None => work.await,
            }
        }
    }

    fn absorb(&self, inner: OperationCost) {
        let cost = &mut self.0.lock().cost;
        cost.requests += inner.requests;
        cost.rounds += inner.rounds;
        cost.resends += inner.resends;
        cost.bytes_out += inner.bytes_out;
        cost.bytes_in += inner.bytes_in;
    }

    /// Counts one more pending request until the guard is dropped.
    pub(crate) fn request() -> MeteredRequest {
        let meter = METER.try_with(CostMeter::clone).ok();
        if let Some(meter) = &meter {
            let state = &mut *meter.0.lock();
            state.cost.requests += 1;
            state.cost.rounds += u64::from(state.pending_requests == 0);
            state.pending_requests += 1;
        }
        MeteredRequest(meter)
    }

    /// Counts bytes that a consumer delivered to this task.
    pub(crate) fn delivered(bytes: usize) {
        let _ = METER.try_with(|meter| meter.0.lock().cost.bytes_in += bytes as u64);
    }
}

/// A pending request of the measured operation.
pub(crate) struct MeteredRequest(Option<CostMeter>);

impl MeteredRequest {
    pub(crate) fn sent(&self, bytes: usize) {
        self.with(|cost| cost.bytes_out += bytes as u64);
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.with(|cost| cost.bytes_in += bytes as u64);
    }

    pub(crate) fn resent(&self) {
        self.with(|cost| cost.resends += 1);
    }

    fn with(&self, count: impl FnOnce(&mut OperationCost)) {
        if let Some(meter) = &self.0 {
            count(&mut meter.0.lock().cost);
        }
    }
}

impl Drop for MeteredRequest {
    fn drop(&mut self) {
        if let Some(meter) = &self.0 {
            meter.0.lock().pending_requests -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn request(bytes: usize) {
        let pending_requests = CostMeter::request();
        pending_requests.sent(bytes);
        tokio::task::yield_now().await;
        pending_requests.received(1);
    }

    #[tokio::test]
    async fn rounds_are_what_happens_one_after_another() {
        let ((), cost) = CostMeter::measure(async {
            request(10).await;
            tokio::join!(request(1), request(2), request(3));
            request(20).await;
        })
        .await;
        assert_eq!(cost, OperationCost { requests: 5, rounds: 3, resends: 0, bytes_out: 36, bytes_in: 5 });
    }

    #[tokio::test]
    async fn a_request_outside_any_measurement_counts_for_nobody() {
        request(10).await;
        let ((), cost) = CostMeter::measure(async {}).await;
        assert_eq!(cost, OperationCost::default());
    }

    #[tokio::test]
    async fn what_is_handed_to_another_task_is_the_operations_own() {
        let ((), cost) = CostMeter::measure(async {
            let (done, told) = tokio::sync::oneshot::channel();
            crate::tasks::detach(async {
                request(10).await;
                request(10).await;
                let _ = done.send(());
            });
            told.await.unwrap();
        })
        .await;
        assert_eq!((cost.requests, cost.rounds), (2, 2));
    }

    #[tokio::test]
    async fn an_inner_measurement_counts_for_the_outer_too() {
        let (inner, outer) = CostMeter::measure(async {
            request(1).await;
            CostMeter::measure(request(2)).await.1
        })
        .await;
        assert_eq!((inner.requests, outer.requests, outer.bytes_out), (1, 2, 3));
    }
}
