//! The sharing and the pace of views, on a paused clock.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;

/// A value of this size, or a failure.
#[derive(Debug, PartialEq)]
struct Found(Option<usize>);

impl Content for Found {
    fn bytes(&self) -> Option<usize> {
        self.0
    }

    fn late() -> Found {
        Found(None)
    }
}

const HOUR: u64 = 3_600_000;

struct Rig {
    env: Env,
    began: Instant,
    views: Views<usize, Found>,
    reads: Arc<AtomicUsize>,
}

impl Rig {
    fn new() -> Rig {
        let env = Env::seeded(1);
        Rig { began: env.now(), views: Views::new(env.clone()), env, reads: Arc::default() }
    }

    /// Watches a view whose nth reading takes these milliseconds, and finds this size.
    fn watch(&self, key: usize, reading: fn(usize) -> (u64, usize)) -> Option<Watch<Found>> {
        let (env, reads) = (self.env.clone(), self.reads.clone());
        self.views.watch(key, PAUSE, move || {
            let (env, (millis, bytes)) = (env.clone(), reading(reads.fetch_add(1, Ordering::Relaxed)));
            async move {
                env.sleep(Duration::from_millis(millis)).await;
                Found(Some(bytes))
            }
        })
    }

    async fn reads_after(&self, millis: u64) -> usize {
        self.env.sleep(Duration::from_millis(millis)).await;
        self.reads.load(Ordering::Relaxed)
    }

    /// The seconds at which the next readings arrive, and whether each is a value.
    async fn arrivals(&self, watch: &mut Watch<Found>, count: usize) -> Vec<(u64, bool)> {
        let mut arrivals = Vec::new();
        for _ in 0..count {
            watch.changed().await.unwrap();
            let is_value = watch.borrow().as_ref().unwrap().content.0.is_some();
            arrivals.push((self.env.now().since(self.began).as_secs(), is_value));
        }
        arrivals
    }
}

#[tokio::test(start_paused = true)]
async fn view_with_ten_watchers_is_read_once_and_not_after_the_last() {
    let rig = Rig::new();
    let watchers: Vec<_> = (0..10).map(|_| rig.watch(0, |_| (0, 1))).collect();
    assert_eq!(rig.reads_after(19_000).await, 10);
    drop(watchers);
    assert_eq!(rig.reads_after(HOUR).await, 10);
    assert!(rig.views.read.lock().is_empty());
    let _again = rig.watch(0, |_| (0, 1));
    assert_eq!(rig.reads_after(1).await, 11);
}

#[tokio::test(start_paused = true)]
async fn view_whose_watcher_reconnects_keeps_its_pace() {
    let rig = Rig::new();
    for _ in 0..190 {
        drop(rig.watch(0, |_| (0, 1)));
        rig.reads_after(100).await;
    }
    assert_eq!(rig.reads_after(0).await, 10);
}

#[tokio::test(start_paused = true)]
async fn view_gives_a_slow_watcher_the_newest_reading_and_shares_equal_ones() {
    let rig = Rig::new();
    let mut watch = rig.watch(0, |nth| (0, nth.min(5))).unwrap();
    rig.reads_after(11_000).await;
    let fifth = watch.borrow_and_update().as_ref().unwrap().content.clone();
    assert_eq!(*fifth, Found(Some(5)));
    assert_eq!(rig.arrivals(&mut watch, 1).await, [(12, true)]);
    assert!(Arc::ptr_eq(&fifth, &watch.borrow().as_ref().unwrap().content));
}

#[tokio::test(start_paused = true)]
async fn view_that_is_slow_or_large_is_read_less_often() {
    type Case = (fn(usize) -> (u64, usize), [u64; 4], u64);
    let cases: [Case; 5] = [
        (|_| (0, 1000), [0, 2, 4, 6], 2),
        (|_| (0, 1 << 20), [0, 8, 16, 24], 8),
        (|_| (0, 100 << 20), [0, 30, 60, 90], 30),
        (|_| (3000, 1), [3, 8, 23, 38], 18),
        (|nth| (if nth == 1 { 4000 } else { 0 }, 1), [0, 6, 8, 10], 2),
    ];
    for (reading, seconds, every) in cases {
        let rig = Rig::new();
        let mut watch = rig.watch(0, reading).unwrap();
        assert_eq!(rig.arrivals(&mut watch, 4).await, seconds.map(|at| (at, true)));
        assert_eq!(watch.borrow().as_ref().unwrap().every.as_secs(), every);
    }
}

#[tokio::test(start_paused = true)]
async fn view_that_hangs_says_so_and_is_begun_again() {
    let rig = Rig::new();
    let mut watch = rig.watch(0, |nth| (if nth == 0 { HOUR } else { 1000 }, 1)).unwrap();
    let late = (5..30).step_by(2).chain([30]).map(|at| (at, false));
    assert_eq!(rig.arrivals(&mut watch, 15).await, Vec::from_iter(late.chain([(31, true)])));
}

#[tokio::test(start_paused = true)]
async fn view_that_hangs_holds_back_no_other() {
    let rig = Rig::new();
    let (_hanging, mut other) = (rig.watch(0, |_| (HOUR, 1)), rig.watch(1, |_| (0, 1)).unwrap());
    assert_eq!(rig.arrivals(&mut other, 3).await, [(0, true), (2, true), (4, true)]);
}

#[tokio::test(start_paused = true)]
async fn views_above_their_limit_are_refused_until_others_end() {
    let rig = Rig::new();
    let watchers: Vec<_> = (0..256).map(|key| rig.watch(key, |_| (0, 1)).unwrap()).collect();
    assert!(rig.watch(256, |_| (0, 1)).is_none() && rig.watch(0, |_| (0, 1)).is_some());
    drop(watchers);
    rig.reads_after(3000).await;
    assert!(rig.watch(256, |_| (0, 1)).is_some());
}
