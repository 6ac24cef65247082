//! What the seats of this node do now: the turns that run, and the work that outlives its seat. Tests: in this file.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use engine::env::{Env, Instant};
use parking_lot::Mutex;
use tokio::sync::watch;

const MINUTE: Duration = Duration::from_secs(60);

/// The activity of a node. Clones share it.
#[derive(Clone)]
pub struct Activity {
    env: Env,
    turns: watch::Sender<usize>,
    /// Since when seats were given up whose work still runs, by the fencing token and the handle.
    ending: Arc<Mutex<BTreeMap<(u64, String), Instant>>>,
    /// The turns that were completed in each of the last 60 busy seconds, the newest first.
    completed: Arc<Mutex<VecDeque<(Instant, u64)>>>,
}

/// Something that runs until this is dropped.
#[must_use = "it runs only as long as this lives"]
pub struct Running<F: FnMut()>(F);

impl<F: FnMut()> Drop for Running<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Activity {
    /// A node that holds no seat yet.
    pub fn new(env: Env) -> Activity {
        Activity { env, turns: watch::Sender::new(0), ending: Arc::default(), completed: Arc::default() }
    }

    /// Counts a turn, until the result is dropped.
    pub fn turn(&self) -> Running<impl FnMut() + use<>> {
        self.turns.send_modify(|turns| *turns += 1);
        let turns = self.turns.clone();
        Running(move || turns.send_modify(|turns| *turns -= 1))
    }

    /// Counts the work of a seat that was given up, until the result is dropped.
    pub fn end(&self, seat: &str, token: u64) -> Running<impl FnMut() + use<>> {
        let key = (token, seat.to_owned());
        let ending = self.ending.clone();
        ending.lock().insert(key.clone(), self.env.now());
        Running(move || {
            ending.lock().remove(&key);
        })
    }

    /// How many turns run.
    pub fn turns(&self) -> watch::Receiver<usize> {
        self.turns.subscribe()
    }

    /// Counts a turn that has an outcome.
    pub fn complete(&self) {
        let mut seconds = self.completed.lock();
        let now = self.env.now();
        match seconds.front_mut() {
            Some((began, turns)) if now.since(*began) < Duration::from_secs(1) => *turns += 1,
            _ => seconds.push_front((now, 1)),
        }
        seconds.truncate(60);
    }

    /// How many turns were completed in the last minute.
    pub fn turns_per_minute(&self) -> u64 {
        let seconds = self.completed.lock();
        let now = self.env.now();
        seconds.iter().filter(|(began, _)| now.since(*began) < MINUTE).map(|(_, turns)| turns).sum()
    }

    /// How long the oldest work goes on whose seat was given up.
    pub fn longest_end(&self) -> Duration {
        let began = self.ending.lock().values().min().copied();
        began.map_or(Duration::ZERO, |began| self.env.now().since(began))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn turns_and_overdue_work_count_until_they_end() {
        let activity = Activity::new(Env::seeded(1));
        let turns = activity.turns();
        let (first, second) = (activity.turn(), activity.turn());
        let old = activity.end("ada", 1);
        activity.env.sleep(Duration::from_secs(5)).await;
        let new = activity.end("ada", 2);
        assert_eq!((*turns.borrow(), activity.longest_end()), (2, Duration::from_secs(5)));
        drop((first, old));
        assert_eq!((*turns.borrow(), activity.longest_end()), (1, Duration::ZERO));
        drop((second, new));
        assert_eq!(*turns.borrow(), 0);
    }
}
