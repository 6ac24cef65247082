//! Times the renewals of real nodes. Each seat counts from its due time to the last answer of its burst.
//!
//! Uses [`engine::Coordination::observe_renewals`]. Tests: at the end of this file.

use std::collections::HashMap;
use std::sync::Arc;

use coordproto::key::Resource;
use engine::coordination::keeper::{DueRenewal, RenewalBurst};
use engine::lease::RenewAnswer;
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::harness::run::Run;
use crate::measure::recorder::{Outcome, Started};

/// The renewals that wait for their retry, by their seat.
type Unanswered = Mutex<HashMap<Resource, Started>>;

/// Records the operation `renew` for every seat of a node.
pub(super) async fn time(run: Arc<Run>, mut bursts: UnboundedReceiver<RenewalBurst>) {
    let bursts = stream::poll_fn(|context| bursts.poll_recv(context));
    let unanswered = Unanswered::default();
    bursts.for_each_concurrent(None, |burst| record(&run, &unanswered, burst)).await;
}

async fn record(run: &Run, unanswered: &Unanswered, RenewalBurst { renewals, sent, results }: RenewalBurst) {
    let start = |due: &DueRenewal| run.recorder.op("renew").arrival(due.at).start(sent);
    let resume = |due: &DueRenewal| unanswered.lock().remove(due.lease.resource()).unwrap_or_else(|| start(due));
    let is_seat = |due: &DueRenewal| due.lease.resource().class() == "seat";
    let started = Vec::from_iter(renewals.iter().map(|due| is_seat(due).then(|| resume(due))));
    let Ok(results) = results.await else { return };
    let ended = results.iter().map(|result| result.renewal.at).max().unwrap_or(sent);
    for ((due, started), result) in renewals.iter().zip(started).zip(results) {
        let Some(started) = started else { continue };
        match Outcome::of(&result.renewal.answer, |renew| *renew == RenewAnswer::Extended) {
            Outcome::Ok => started.finish(Outcome::Ok, ended, 0),
            _ if result.next.is_some() => drop(unanswered.lock().insert(due.lease.resource().clone(), started)),
            _ => {
                started.finish(Outcome::Unknown, ended, 0);
                // The report counts ended leases as refusals.
                start(due).finish(Outcome::Refused, ended, 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine::Coordination;
    use engine::coordination::CoordinationOptions;
    use engine::env::Env;
    use engine::store::faulty::{BucketVerb, Fault, FaultyStore};
    use engine::store::memory::MemoryStore;

    use super::*;
    use crate::measure::histogram::Percentile;

    const HEARTBEAT: Duration = Duration::from_secs(15);

    /// Times a node with ten seats for six heartbeats. `fault` gets the number of each write of its first seat.
    async fn timed(fault: impl Fn(u32) -> Fault + Send + 'static) -> crate::measure::recorder::Measured {
        let env = Env::seeded(1);
        let store = FaultyStore::new(MemoryStore::new(env.clone()), env.clone(), |_| Fault::None);
        let options = CoordinationOptions { node: None, prefix: "t".to_owned(), replicas: 1, lease_ttl: HEARTBEAT * 3 };
        let node = Box::pin(Coordination::open(env.clone(), &store, options)).await.unwrap();
        let seat = async |seat| node.acquire(&format!("seat:s{seat}"), HEARTBEAT * 3).await.unwrap();
        let _seats = futures_util::future::join_all((0..10).map(seat)).await;
        env.sleep(HEARTBEAT).await;
        let mut writes = 0..;
        store.choose(move |call| match (call.verb, call.about) {
            (BucketVerb::Put, "seat.s0") => fault(writes.next().unwrap()),
            _ => Fault::None,
        });
        let run = crate::harness::run::tests::run(&env, &["renew"], HEARTBEAT);
        run.recorder.measure_from(env.now());
        let _ended = env.within(env.now() + HEARTBEAT * 6, time(run.clone(), node.observe_renewals())).await;
        run.recorder.snapshot().remove(0).measured
    }

    #[tokio::test(start_paused = true)]
    async fn every_seat_counts_with_the_last_answer_of_its_burst() {
        let delay = Duration::from_millis(100);
        let measured = timed(move |_| Fault::Delay(delay)).await;
        assert_eq!(measured.counts.of(Outcome::Ok), 60);
        let median = measured.latency(&[Outcome::Ok]).corrected.percentile(Percentile::P50).unwrap();
        assert!((delay..delay * 103 / 100).contains(&median), "{median:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn retry_counts_from_its_first_due_time_and_an_ended_lease_as_a_refusal() {
        let once = timed(|write| if write == 0 { Fault::DropRequest } else { Fault::None }).await;
        assert_eq!([Outcome::Ok, Outcome::Unknown].map(|outcome| once.counts.of(outcome)), [60, 0]);
        assert!(once.latency(&[Outcome::Ok]).corrected.max().unwrap() >= Duration::from_millis(500));
        assert_eq!(timed(|_| Fault::DropRequest).await.counts.of(Outcome::Refused), 1);
    }
}
