//! Times the renewals of real nodes, which report none.
//!
//! Each node holds one more lease, its marker. It is the newest, so the node renews it after its seats, in the same burst. Each
//! seat counts with the time until the marker's answer. Tests: at the end of this file.

use std::sync::Arc;
use std::time::Duration;

use engine::Lease;
use engine::env::Instant;
use engine::slots::buckets::Buckets;
use engine::store::Store;
use engine::store::nats::Nats;

use crate::harness::run::Run;
use crate::measure::recorder::{Outcome, Started};

/// How often the markers are read. This needs no request, and a latency is too high by one such interval at most.
const READ_EVERY: Duration = Duration::from_millis(1);

pub(super) struct Marker<S: Store = Buckets<Nats>> {
    lease: Lease<S>,
    /// How many seats its node holds.
    seats: usize,
    /// When its last successful request was sent.
    confirmed: Instant,
    /// Whether it was renewed. The first renewal stores its token soon after the claim, outside the node's rhythm.
    is_renewed: bool,
    /// When its next renewal is due. `None` before the second one.
    due: Option<Instant>,
    /// The renewals of the seats, from then until the answer.
    pending: Vec<Started>,
}

impl<S: Store> Marker<S> {
    pub(super) fn new(lease: Lease<S>, seats: usize) -> Marker<S> {
        Marker {
            confirmed: lease.handle().confirmed(),
            lease,
            seats,
            is_renewed: false,
            due: None,
            pending: Vec::new(),
        }
    }

    /// Records what happened since the last call. Returns whether the node still holds the marker.
    fn read(&mut self, run: &Run, heartbeat: Duration) -> bool {
        let (confirmed, now) = (self.lease.handle().confirmed(), run.env.now());
        if confirmed != self.confirmed {
            // A renewal is never sent early, so the earliest send shows the node's rhythm.
            let mut due = self.due.map_or(confirmed, |due| due.min(confirmed));
            self.start(run, due);
            self.finish(Outcome::Ok, now);
            // A node leaves out a heartbeat that closely follows a late renewal.
            while due < confirmed + heartbeat / 4 {
                due = due + heartbeat;
            }
            (self.confirmed, self.due, self.is_renewed) = (confirmed, self.is_renewed.then_some(due), true);
        } else if !self.lease.is_held() {
            self.finish(Outcome::Unknown, now);
            // The report counts ended leases as refusals.
            self.start(run, now);
            self.finish(Outcome::Refused, now);
            return false;
        } else if let Some(due) = self.due.filter(|due| *due <= now) {
            self.start(run, due);
        }
        true
    }

    fn start(&mut self, run: &Run, due: Instant) {
        self.pending.resize_with(self.seats, || run.recorder.op("renew").arrival(due).start(due));
    }

    fn finish(&mut self, outcome: Outcome, now: Instant) {
        self.pending.drain(..).for_each(|started| started.finish(outcome, now, 0));
    }
}

/// Records the operation `renew` for every seat, until all markers are lost.
pub(super) async fn time<S: Store>(run: Arc<Run>, heartbeat: Duration, mut markers: Vec<Marker<S>>) {
    while !markers.is_empty() {
        run.env.sleep(READ_EVERY).await;
        markers.retain_mut(|marker| marker.read(&run, heartbeat));
    }
}

#[cfg(test)]
mod tests {
    use engine::coordination::Options;
    use engine::env::Env;
    use engine::store::faulty::{Fault, Faulty, Verb};
    use engine::store::memory::Memory;
    use engine::{Acquire, Coordination};

    use super::*;

    const HEARTBEAT: Duration = Duration::from_secs(1);

    /// Times a node with ten seats for six heartbeats, while each renewal takes `delay`.
    async fn timed(delay: Duration) -> crate::measure::recorder::Measured {
        let env = Env::seeded(1);
        let store = Faulty::new(Memory::new(env.clone()), env.clone(), |_| Fault::None);
        let options = Options { node: None, prefix: "t".to_owned(), replicas: 1, lease_ttl: HEARTBEAT * 3 };
        let node = Box::pin(Coordination::open(env.clone(), &store, options)).await.unwrap();
        let Acquire::Held(lease) = node.acquire("seat:marker", HEARTBEAT * 3).await.unwrap() else { panic!("refused") };
        store.choose(move |call| if call.verb == Verb::Put { Fault::Delay(delay) } else { Fault::None });
        let run = crate::harness::run::tests::run(&env, &["renew"], HEARTBEAT);
        run.recorder.measure_from(env.now());
        let timing = time(run.clone(), HEARTBEAT, vec![Marker::new(lease, 10)]);
        let _ended = env.within(env.now() + HEARTBEAT * 6, timing).await;
        run.recorder.snapshot().remove(0).measured
    }

    #[tokio::test(start_paused = true)]
    async fn every_seat_counts_with_the_latency_of_its_marker() {
        let delay = HEARTBEAT / 10;
        let measured = timed(delay).await;
        assert!(matches!(measured.counts.of(Outcome::Ok), 50 | 60), "{:?}", measured.counts);
        let longest = measured.latency(&[Outcome::Ok]).corrected.max().unwrap();
        assert!((delay..delay + READ_EVERY * 3).contains(&longest), "{longest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn early_first_renewal_makes_no_later_one_look_late() {
        let (env, heartbeat) = (Env::seeded(1), Duration::from_secs(15));
        let options = Options { node: None, prefix: "t".to_owned(), replicas: 1, lease_ttl: heartbeat * 3 };
        let node = Box::pin(Coordination::open(env.clone(), &Memory::new(env.clone()), options)).await.unwrap();
        let run = crate::harness::run::tests::run(&env, &["renew"], heartbeat);
        run.recorder.measure_from(env.now());
        // Each marker is claimed in another second of the node's rhythm.
        let timings = (0..15).map(async |second| {
            env.sleep(Duration::from_secs(second)).await;
            let acquired = node.acquire(&format!("seat:m{second}"), heartbeat * 3).await.unwrap();
            let Acquire::Held(lease) = acquired else { panic!("refused") };
            let timing = time(run.clone(), heartbeat, vec![Marker::new(lease, 1)]);
            let _ended = env.within(env.now() + Duration::from_secs(22), timing).await;
        });
        futures_util::future::join_all(timings).await;
        let measured = run.recorder.snapshot().remove(0).measured;
        assert!(measured.counts.of(Outcome::Ok) >= 30, "{:?}", measured.counts);
        assert!(measured.latency(&[Outcome::Ok]).corrected.max().unwrap() <= READ_EVERY * 3);
    }

    #[tokio::test(start_paused = true)]
    async fn marker_without_an_answer_ends_the_leases_of_its_node() {
        let counts = timed(HEARTBEAT * 60).await.counts;
        assert_eq!([Outcome::Ok, Outcome::Refused].map(|outcome| counts.of(outcome)), [0, 10]);
    }
}
