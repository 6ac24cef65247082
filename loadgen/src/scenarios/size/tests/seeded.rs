//! Whole searches on a modelled fleet with a known capacity and random stalls, on simulated time.

use engine::tasks::Task;

use super::*;

/// A hundred nodes renew in a heartbeat of 15 s. One operation stands for each burst.
const BURST_INTERVAL: Duration = Duration::from_millis(150);

/// The machine stalls once in two minutes, for 100 to 700 ms. That delays this share of the bursts by over 50 ms.
const BURSTS_PER_STALL: u64 = 800;
const STALLED: f64 = 0.0034;

struct Modelled {
    run: Arc<Run>,
    capacity: u64,
    seats: usize,
    load: Option<Task<()>>,
}

/// At a `load` of 1, a hundredth of the bursts takes over 50 ms, stalls included.
async fn renew(run: Arc<Run>, load: f64) {
    let (env, mut due) = (&run.env, run.env.now());
    loop {
        due = due + BURST_INTERVAL;
        let stall = if env.below(BURSTS_PER_STALL) == 0 { 100 + env.below(600) } else { 0 };
        env.sleep_until(due + Duration::from_millis(stall)).await;
        let uniform = (env.below(1 << 30) + 1) as f64 / f64::from(1 << 30);
        let latency = Duration::from_millis(50).mul_f64(load * load * uniform.log(0.01 - STALLED).abs());
        run.recorder.op("renew").arrival(due).start(due).finish(Outcome::Ok, env.now() + latency, 1);
    }
}

impl Resize for Modelled {
    fn seats(&self) -> usize {
        self.seats
    }

    fn burst(&self) -> usize {
        1
    }

    fn up_within(&self) -> Duration {
        Duration::ZERO
    }

    async fn resize(&mut self, seats: usize) -> Result<bool, Unavailable> {
        self.seats = seats;
        self.load.replace(tasks::spawn(renew(self.run.clone(), seats as f64 / self.capacity as f64)));
        Ok(true)
    }
}

#[tokio::test(start_paused = true)]
async fn search_with_random_stalls_finds_the_capacity_in_95_of_100_cases() {
    let mut wrong = Vec::new();
    for seed in 0..100 {
        let env = Env::seeded(seed);
        let (capacity, run) = (3_000 + env.below(60_000), crate::harness::run::tests::run(&env, &["renew"], UNLIMITED));
        run.sampler.ignore_machine();
        let mut size = Size::new(parse("").unwrap(), run.clone());
        size.expect(&["renew.p99<50ms".parse().unwrap()]);
        let answer = Box::pin(size.search(&mut Modelled { run, capacity, seats: 0, load: None }, None)).await.unwrap();
        size.state.lock().answer = Some(answer);
        let range = size.state.lock().range();
        if !range.is_some_and(|[least, most]| (least..=most).contains(&capacity) && most * 2 <= least * 3) {
            wrong.push((seed, capacity, range));
        }
    }
    println!("{wrong:?}");
    assert!(wrong.len() <= 5);
}
