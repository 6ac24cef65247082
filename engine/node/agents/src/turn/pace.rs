//! When an attempt sends the writes that no caller waits for: its marks at the start, and its records at the end.
//!
//! A *mark* is a record that shows after a crash that the attempt had begun: its count of failures, and the crash
//! brake. A short first attempt needs none, so marks wait for a burst, or until the turn is about to have an effect.
//!
//! See "What rides in a burst" in `docs/internals/delivery.md`. Uses
//! [`engine::bursts`]. Tests: in this file, and `turn/tests/costs.rs`.

use crewlet_state::support::race::unless;
use engine::bursts::Bursts;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::TurnPermit;

/// The pace of one attempt.
pub struct AttemptPace<'a> {
    bursts: Bursts,
    /// Whether the last answer's records wait for a burst.
    ends_in_burst: bool,
    permit: Mutex<Option<TurnPermit<'a>>>,
    state: watch::Sender<PaceState>,
}

/// Which writes of an attempt may wait. By default, none does.
#[derive(Clone, Copy, Default)]
pub struct PaceOptions {
    /// A first attempt may ask the provider before its marks are stored.
    pub is_first_attempt: bool,
    /// Whether the last answer's records wait for a burst.
    pub ends_in_burst: bool,
}

#[derive(Default)]
struct PaceState {
    unstored_marks: usize,
    /// Whether the turn waits for its marks.
    is_urgent: bool,
    is_over: bool,
    /// Whether the last answer's wait for a burst is over.
    has_reached_burst: bool,
    is_in_burst: bool,
    /// Whether a read has found no pause of the seat, and the attempt has not waited since.
    is_unpaused: bool,
    /// The epoch of the company whose budgets had room at that read.
    budget_room_epoch: Option<u64>,
}

/// A mark that is not stored yet. Drop it when it is.
pub struct PendingMark<'a> {
    bursts: &'a Bursts,
    state: &'a watch::Sender<PaceState>,
}

impl<'a> AttemptPace<'a> {
    /// An attempt whose caller waits for every write.
    pub fn at_once() -> AttemptPace<'static> {
        AttemptPace::new(Bursts::none(), None, PaceOptions::default())
    }

    /// The pace owns the attempt's `permit`, so that it can free it before the last writes.
    pub fn new(bursts: Bursts, permit: Option<TurnPermit<'a>>, options: PaceOptions) -> AttemptPace<'a> {
        let PaceOptions { is_first_attempt, ends_in_burst } = options;
        let state = watch::Sender::new(PaceState { is_urgent: !is_first_attempt, ..PaceState::default() });
        AttemptPace { bursts, ends_in_burst, permit: Mutex::new(permit), state }
    }

    /// Whether the marks must be stored before the turn goes on.
    pub(crate) fn is_urgent(&self) -> bool {
        self.state.borrow().is_urgent
    }

    /// Whether the attempt has left with the burst of a busy node. Its remaining writes then keep up with the others.
    pub(crate) fn is_in_burst(&self) -> bool {
        self.state.borrow().is_in_burst
    }

    /// The seat had no pause when its deliveries were read, a moment ago. Its budgets had room under the company of this epoch.
    pub(crate) fn saw_no_pause(&self, budget_room_epoch: Option<u64>) {
        self.state.send_modify(|state| {
            state.is_unpaused = true;
            state.budget_room_epoch = budget_room_epoch;
        });
    }

    /// Whether a turn under the company of this epoch may start without a read of its budgets.
    pub(super) fn has_room_under(&self, epoch: u64) -> bool {
        self.is_unpaused() && self.state.borrow().budget_room_epoch == Some(epoch)
    }

    /// Whether the turn may start without a read of the seat's pause.
    pub(super) fn is_unpaused(&self) -> bool {
        self.state.borrow().is_unpaused
    }

    /// Announces a mark, for which [`AttemptPace::until_marked`] then waits.
    pub fn mark(&self) -> PendingMark<'_> {
        self.state.send_modify(|state| state.unstored_marks += 1);
        PendingMark { bursts: &self.bursts, state: &self.state }
    }

    /// Sends the marks now, and waits until they are stored. Call it before anything with an effect.
    pub async fn until_marked(&self) {
        self.state.send_modify(|state| {
            state.is_urgent = true;
            // An operator may pause the seat during this wait.
            state.is_unpaused = false;
        });
        // The wait cannot fail, because `self` keeps the sender.
        drop(self.state.subscribe().wait_for(|state| state.unstored_marks == 0).await);
    }

    /// The model has given its last answer. Waits for the next burst.
    pub(super) async fn until_burst(&self) {
        if self.ends_in_burst {
            self.bursts.next().await;
        }
        let is_in_burst = self.ends_in_burst && self.bursts.is_busy();
        self.state.send_modify(|state| {
            state.has_reached_burst = true;
            state.is_in_burst = is_in_burst;
        });
    }

    /// Runs the last charge with the burst of [`AttemptPace::until_burst`], and frees the turn's permit.
    ///
    /// Near a company's ceiling, the next seat must see this charge. It then comes first, and at once if a seat waits.
    pub(super) async fn last_charge<T>(&self, is_near_ceiling: bool, charge: impl Future<Output = T>) -> T {
        let mut permit = self.permit.lock().take_if(|_| self.ends_in_burst);
        if !is_near_ceiling {
            // The next turn may start now.
            drop(permit.take());
        }
        let burst = async { drop(self.state.subscribe().wait_for(|state| state.has_reached_burst).await) };
        match &permit {
            Some(permit) => {
                unless(permit.pool.until_wanted(), burst).await;
            }
            None => burst.await,
        }
        charge.await
    }

    /// In a burst, waits until the other turns are ready for their next write too.
    pub(super) async fn until_step(&self) {
        if self.is_in_burst() {
            self.bursts.next_step().await;
        }
    }

    /// The attempt is over. A mark that was not sent is no longer needed.
    pub fn end(&self) {
        drop(self.permit.lock().take());
        self.state.send_modify(|state| state.is_over = true);
    }
}

impl PendingMark<'_> {
    /// Waits for a burst, or until the turn waits. Returns `false` if the attempt ended first.
    pub async fn is_due(&self) -> bool {
        let mut state = self.state.subscribe();
        unless(state.wait_for(|state| state.is_urgent || state.is_over), self.bursts.next_second()).await;
        !self.state.borrow().is_over
    }

    /// Waits until the attempt is over.
    pub async fn until_over(&self) {
        drop(self.state.subscribe().wait_for(|state| state.is_over).await);
    }
}

impl Drop for PendingMark<'_> {
    fn drop(&mut self) {
        self.state.send_modify(|state| state.unstored_marks -= 1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine::bursts::TICK;
    use engine::env::Env;
    use futures_util::future::join;

    use super::super::TurnPermits;
    use super::*;

    const FIRST_IN_BURST: PaceOptions = PaceOptions { is_first_attempt: true, ends_in_burst: true };

    /// Bursts of a node that is not quiet.
    async fn busy(env: &Env) -> Bursts {
        let bursts = Bursts::from_now(env.clone());
        bursts.next().await;
        bursts
    }

    #[tokio::test(start_paused = true)]
    async fn mark_is_due_at_the_burst_at_once_before_an_effect_and_never_after_the_end() {
        let env = Env::seeded(1);
        let (bursts, began) = (busy(&env).await, env.now());
        let pace = || AttemptPace::new(bursts.clone(), None, FIRST_IN_BURST);
        let ended = pace();
        assert!(!join(ended.mark().is_due(), async { ended.end() }).await.0);
        let urgent = pace();
        let mark = urgent.mark();
        assert!(join(async move { mark.is_due().await }, urgent.until_marked()).await.0);
        assert_eq!(env.now(), began);
        assert!(pace().mark().is_due().await);
        assert_eq!(env.now(), began + TICK);
    }

    #[tokio::test(start_paused = true)]
    async fn last_charge_waits_for_the_burst_unless_a_ceiling_makes_a_seat_wait_for_it() {
        const CHARGE: Duration = Duration::from_millis(10);
        // Whether a ceiling is near, when the next seat asks, when the charge ends, and when that seat has the permit.
        for (is_near_ceiling, asks, charged, placed) in
            [(false, 0, 11, 0), (true, 0, 1, 1), (true, 3, 4, 4), (true, 20, 11, 20)]
        {
            let (env, permits) = (Env::seeded(1), TurnPermits::new(1));
            let (pace, began) =
                (AttemptPace::new(busy(&env).await, Some(permits.take().await), FIRST_IN_BURST), env.now());
            let charge = pace.last_charge(is_near_ceiling, async { (env.sleep(CHARGE).await, env.now()).1 });
            let next_seat = async { (env.sleep(CHARGE * asks).await, permits.take().await, env.now()).2 };
            let ((), times) = join(pace.until_burst(), join(charge, next_seat)).await;
            assert_eq!(times, (began + CHARGE * charged, began + CHARGE * placed), "{is_near_ceiling} {asks}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn last_answer_waits_for_no_burst_if_more_deliveries_wait() {
        let env = Env::seeded(1);
        let (pace, began) = (
            AttemptPace::new(busy(&env).await, None, PaceOptions { ends_in_burst: false, ..FIRST_IN_BURST }),
            env.now(),
        );
        assert_eq!(join(pace.until_burst(), pace.last_charge(true, async { env.now() })).await.1, began);
    }
}
