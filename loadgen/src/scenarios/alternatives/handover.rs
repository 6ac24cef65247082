//! The times of a lock: from its release to its grant for a client that waits on another member, and for taking and
//! releasing it without a rival.
//!
//! Each turn has a new cluster of three: `crewlet` nodes, brokers or etcd. Tests: in this file, and `loadgen/tests/scenarios/peers.rs`.

mod etcd;
#[cfg(feature = "rollout")]
pub(super) mod http;
mod library;

use std::time::Duration;

use engine::env::{Env, Instant};

use super::nodes::{Answer, Claimed, Failed, failed};
use crate::harness::run::Run;
use crate::harness::target::Target;
use crate::measure::recorder::Outcome;

const MEMBERS: usize = 3;

/// The members of the holders after member 0. Each ordered pair occurs once, so the place of a leader favours no design.
const CYCLE: [usize; 6] = [1, 2, 0, 2, 1, 0];

/// The measured cycles of a turn. One more comes first, and opens the connections.
const CYCLES: usize = 10;

/// How often each member's client takes the lock without a rival. One more time comes first.
const UNCONTENDED_LOCKS: usize = 100;

/// How long a client waits before the release: at least, and at most how much longer. So no polling interval is favoured.
const WAITS_FOR: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(250));

/// Longer than the `wait` of an acquire, so that a refusal arrives.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);

/// Longer than any turn, so that only a release frees the lock.
const TTL: Duration = Duration::from_secs(1800);

/// One lock, with a client on each member.
trait Lock {
    type Proof;

    /// Waits for the lock.
    async fn acquire(&self, member: usize) -> Claimed<Self::Proof>;

    async fn release(&self, member: usize, proof: Self::Proof) -> Answer;
}

/// Why a turn ends without a figure.
#[derive(Debug, PartialEq, thiserror::Error)]
enum Failure {
    #[error("the lock was granted before its release")]
    TwoHolders,
    #[error("the fencing token did not grow")]
    TokenReused,
    #[error("the only client that asked did not get the lock")]
    NotGranted,
    #[error("the holder's release was refused")]
    Lost,
    #[error("{0}")]
    Unknown(Failed),
}

/// When each measured operation began and ended.
type Measured = Result<Vec<(Instant, Instant)>, Failure>;

/// The seconds of each handover, or of each lock with its release. `None` if the turn failed.
pub(super) async fn turn(run: &Run, turn: &'static str) -> Option<Vec<f64>> {
    let measured = match turn {
        "handover/etcd" | "lock/etcd" => Box::pin(of_etcd(run, turn)).await,
        #[cfg(feature = "rollout")]
        "handover/engine" => Box::pin(of_nodes(run)).await,
        _ => Box::pin(of_library(run, turn)).await,
    };
    record(run, turn, measured)
}

async fn of_etcd(run: &Run, turn: &str) -> Measured {
    let members = Box::pin(etcd::Members::start(run)).await.map_err(Failure::Unknown)?;
    measure_turn(&run.env, turn, &members).await
}

#[cfg(feature = "rollout")]
async fn of_nodes(run: &Run) -> Measured {
    let nodes = Box::pin(http::Nodes::start(run)).await.map_err(Failure::Unknown)?;
    let measured = Box::pin(measure(&run.env, &nodes)).await;
    nodes.stop(&run.env).await;
    measured
}

async fn of_library(run: &Run, turn: &str) -> Measured {
    let target = Box::pin(Target::embedded(MEMBERS as u8, &run.env, run.network.get())).await;
    let target = target.map_err(|error| Failure::Unknown(failed(error)))?;
    let programs = Box::pin(library::Programs::connect(&target.access)).await.map_err(Failure::Unknown)?;
    let measured = measure_turn(&run.env, turn, &programs).await;
    drop(programs);
    target.stop().await.map_err(|error| Failure::Unknown(failed(error)))?;
    measured
}

async fn measure_turn(env: &Env, turn: &str, lock: &impl Lock) -> Measured {
    if turn.starts_with("lock/") {
        Box::pin(measure_uncontended(env, lock)).await
    } else {
        Box::pin(measure(env, lock)).await
    }
}

fn record(run: &Run, turn: &str, measured: Measured) -> Option<Vec<f64>> {
    let count = |outcome, (from, to): (Instant, Instant)| {
        run.recorder.op(turn).arrival(from).start(from).finish(outcome, to, 0);
        to.since(from).as_secs_f64()
    };
    let error = match measured {
        Ok(handovers) => return Some(handovers.into_iter().map(|times| count(Outcome::Ok, times)).collect()),
        Err(error) => error,
    };
    tracing::warn!(turn, %error, "handover_turn_failed");
    let outcome = if matches!(error, Failure::Unknown(_)) { Outcome::Unknown } else { Outcome::Error };
    count(outcome, (run.env.now(), run.env.now()));
    if !turn.ends_with("/etcd") {
        let mut found = run.found.lock();
        match error {
            Failure::TwoHolders => found.double_holders += 1,
            Failure::TokenReused => found.epochs_reused += 1,
            Failure::NotGranted => found.winners_told_not_held += 1,
            Failure::Lost => found.live_leases_lost += 1,
            Failure::Unknown(_) => {}
        }
    }
    None
}

/// Passes the lock on. Returns when each release was sent, and when the next holder had its reply.
async fn measure(env: &Env, lock: &impl Lock) -> Measured {
    let (mut proof, mut token) = in_time(env, lock.acquire(0)).await?.ok_or(Failure::NotGranted)?;
    let mut holder = 0;
    let mut times = Vec::new();
    for waiter in CYCLE.repeat(1 + CYCLES) {
        let acquire = async { (in_time(env, lock.acquire(waiter)).await, env.now()) };
        let release = async {
            env.sleep(WAITS_FOR.0 + env.jitter(WAITS_FOR.1)).await;
            (env.now(), in_time(env, lock.release(holder, proof)).await)
        };
        let ((next, granted), (released, was_held)) = tokio::join!(acquire, release);
        if matches!(next, Ok(Some(_))) && granted < released {
            return Err(Failure::TwoHolders);
        }
        if !was_held? {
            return Err(Failure::Lost);
        }
        let next = next?.ok_or(Failure::NotGranted)?;
        if next.1 <= token {
            return Err(Failure::TokenReused);
        }
        (holder, (proof, token)) = (waiter, next);
        times.push((released, granted));
    }
    // A dropped lease would keep trying to release itself after its cluster has stopped.
    if !in_time(env, lock.release(holder, proof)).await? {
        return Err(Failure::Lost);
    }
    Ok(times.split_off(CYCLE.len()))
}

/// The members' clients take and release the lock in turn. Returns when each began, and when its release was answered.
async fn measure_uncontended(env: &Env, lock: &impl Lock) -> Measured {
    let mut last_token = 0;
    let mut times = Vec::new();
    for member in (0..MEMBERS).cycle().take(MEMBERS * (1 + UNCONTENDED_LOCKS)) {
        let began = env.now();
        let (proof, token) = in_time(env, lock.acquire(member)).await?.ok_or(Failure::NotGranted)?;
        if !in_time(env, lock.release(member, proof)).await? {
            return Err(Failure::Lost);
        }
        times.push((began, env.now()));
        if token <= std::mem::replace(&mut last_token, token) {
            return Err(Failure::TokenReused);
        }
    }
    Ok(times.split_off(MEMBERS))
}

async fn in_time<T>(env: &Env, request: impl Future<Output = Result<T, Failed>>) -> Result<T, Failure> {
    let answer = env.within(env.now() + ANSWER_WITHIN, Box::pin(request)).await;
    answer.unwrap_or_else(|_| Err(format!("no answer within {ANSWER_WITHIN:?}"))).map_err(Failure::Unknown)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::sync::Semaphore;

    use super::*;

    /// A lock with at most one defect.
    struct Mock {
        defect: Option<Failure>,
        free: Semaphore,
        token: Cell<u64>,
    }

    impl Lock for Mock {
        type Proof = ();

        async fn acquire(&self, member: usize) -> Claimed<()> {
            if self.defect != Some(Failure::TwoHolders) {
                self.free.acquire().await.unwrap().forget();
            }
            self.token.set(self.token.get() + u64::from(self.defect != Some(Failure::TokenReused)));
            Ok((member == 0 || self.defect != Some(Failure::NotGranted)).then(|| ((), self.token.get())))
        }

        async fn release(&self, _: usize, (): ()) -> Answer {
            self.free.add_permits(1);
            Ok(self.defect != Some(Failure::Lost))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn handover_with_a_wrong_answer_fails_and_the_wait_is_not_timed() {
        let defects = [Failure::TwoHolders, Failure::TokenReused, Failure::NotGranted, Failure::Lost];
        for defect in defects.into_iter().map(Some).chain([None]) {
            let lock = Mock { defect, free: Semaphore::new(1), token: Cell::new(0) };
            let measured = measure(&Env::seeded(1), &lock).await;
            assert_eq!(measured.as_ref().err(), lock.defect.as_ref());
            assert!(measured.iter().flatten().all(|(released, granted)| released == granted));
        }
    }
}
