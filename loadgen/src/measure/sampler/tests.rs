use super::*;

const S: Duration = Duration::from_secs(1);

/// From a process named `tmux: server (1) Z`, with 17 and 4 ticks.
const STAT: &str = "371 (tmux: server (1) Z) S 1 371 371 0 -1 4194304 4053 0 3 0 17 4 0 0 20 0 1 0 86568 3133440 380 \
                    18446744073709551615 1 1 0 0 0 0 0 0 0 0 0 0 17 1 0 0 0 0 0 0 0 0 0 0 0 0 0";

#[test]
fn the_command_may_hold_anything() {
    let statm = "765 380 312 5 0 98 0\n";
    let reading = Reading { cpu_ticks: 21, rss_pages: 380, disk_written: None, waited: None, suspended: false };
    assert_eq!(Reading::parse(STAT, statm), Some(reading));
    let plain = STAT.replace("(tmux: server (1) Z)", "(nats-server)");
    assert_eq!(Reading::parse(&plain, statm), Some(reading));
    let stopped = STAT.replace(") S 1", ") T 1");
    assert_eq!(Reading::parse(&stopped, statm), Some(Reading { suspended: true, ..reading }));
}

#[test]
fn an_ended_process_and_a_broken_text_have_no_reading() {
    let statm = "765 380 312 5 0 98 0\n";
    for (stat, statm) in [
        (STAT.replace(") S 1", ") Z 1"), statm),
        (STAT.replace(") S 1", ") X 1"), statm),
        (STAT[..60].to_owned(), statm),
        (STAT.to_owned(), ""),
        (String::new(), statm),
        (STAT.replace(" 17 4 ", " -1 4 "), statm),
    ] {
        assert_eq!(Reading::parse(&stat, statm), None, "{stat}");
    }
}

fn read(process: &mut Process, second: u32, cpu_ticks: u64) {
    let (rss_pages, disk_written) = (100 + cpu_ticks, Some(cpu_ticks * 4096));
    // It waits for a core twice as long as it runs.
    let waited = Some(cpu_time(cpu_ticks) * 2);
    process.push(S * second, Some(Reading { cpu_ticks, rss_pages, disk_written, waited, suspended: false }));
}

#[test]
fn a_mean_is_the_difference_between_its_edges() {
    let mut process = Process::default();
    process.set_pid(Some(10), S);
    // Uneven samples. The mean of their percentages would be wrong: 60 %, (100 + 100 + 10 + 30) / 4.
    for (second, ticks) in [(1, 500), (2, 600), (3, 700), (13, 800), (23, 1100)] {
        read(&mut process, second, ticks);
    }
    assert_eq!(process.cpu_percent(S, S * 23).map(tenths), Some(27.3));
    assert_eq!(process.cpu_percent(S * 3, S * 13), Some(10.0));
    assert_eq!(process.cpu_percent(S * 8, S * 13), Some(10.0), "interpolated");
    assert_eq!(process.cpu_percent(S * 13, S * 99), Some(30.0), "only what was sampled counts");
    assert_eq!(process.cpu_percent(S * 30, S * 40), None);
    let usage = process.usage(S, S * 23);
    assert_eq!(usage.series[0].cpu_percent, None);
    assert_eq!(usage.series[1].cpu_percent, Some(100.0));
    assert_eq!(
        usage.series[4],
        UsagePoint {
            t_ns: 23_000_000_000,
            cpu_percent: Some(30.0),
            cpu_wait_percent: Some(60.0),
            rss_bytes: 1200 * rustix::param::page_size() as u64,
            disk_written_bytes: Some(1100 * 4096)
        }
    );
    assert_eq!(usage.rss_bytes_max, Some(1200 * rustix::param::page_size() as u64));
}

#[test]
fn a_restarted_server_goes_on_under_its_name() {
    let mut process = Process::default();
    process.set_pid(Some(10), Duration::ZERO);
    read(&mut process, 0, 0);
    read(&mut process, 10, 500);
    process.push(S * 11, None);
    assert_eq!(process.cpu_percent(Duration::ZERO, S * 20), Some(25.0), "a server that is down uses nothing");
    process.set_pid(Some(11), S * 20);
    read(&mut process, 21, 100);
    read(&mut process, 30, 200);
    assert_eq!(process.cpu_percent(S * 11, S * 20), Some(0.0));
    assert_eq!(process.cpu_percent(S * 20, S * 30), Some(20.0));
    let usage = process.usage(Duration::ZERO, S * 30);
    assert_eq!(usage.pid, Some(11));
    assert_eq!(usage.series.iter().map(|point| point.t_ns / 1_000_000_000).collect::<Vec<_>>(), [0, 10, 21, 30]);
    assert_eq!(usage.series[2].cpu_percent, Some(100.0));
}

#[test]
fn a_long_run_keeps_its_edges_and_its_mean() {
    let mut process = Process::default();
    process.set_pid(Some(10), Duration::ZERO);
    (0..1000).for_each(|second| read(&mut process, second, u64::from(second) * 50));
    process.thin();
    process.thin();
    assert_eq!(process.samples.len(), 250);
    assert_eq!(process.cpu_percent(S * 7, S * 903), Some(50.0));
}

#[test]
fn what_is_busy_is_all_but_idle_and_waiting_for_a_disk() {
    let stat = "cpu  100 20 30 4000 500 6 7 8 90 10\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
    assert_eq!(busy_ticks(stat), Some(100 + 20 + 30 + 6 + 7 + 8));
    assert_eq!(stolen_ticks(stat), Some(8));
    let io = "rchar: 9\nwchar: 8\nsyscr: 7\nread_bytes: 5\nwrite_bytes: 40960\ncancelled_write_bytes: 3\n";
    assert_eq!((disk_written(io), disk_written("wchar: 8\n")), (Some(40_960), None));
    assert_eq!((run_delay("42 1000000 3\n"), run_delay("42\n")), (Some(Duration::from_millis(1)), None));
    let waits =
        "some avg10=98.42 avg60=72.38 avg300=27.80 total=3586246437\nfull avg10=0.00 avg60=0.00 avg300=0.00 total=0\n";
    assert_eq!((pressure(waits), pressure("full total=1")), (Some(Duration::from_micros(3_586_246_437)), None));
    assert_eq!((memory_bytes("MemTotal:       24 kB\nMemFree: 1 kB\n"), memory_bytes("")), (Some(24_576), None));
    assert_eq!((busy_ticks("cpu  1 2 3\n"), busy_ticks("intr 5\n"), busy_ticks("")), (None, None, None));
    assert_eq!(cpu_time(250), Duration::from_millis(250_000 / rustix::param::clock_ticks_per_second()));
}

#[test]
fn the_most_that_a_server_was_behind_is_of_the_measured_time() {
    let env = Env::seeded(1);
    let start = env.now();
    let sampler = Sampler::new(env, start);
    for second in 0..10_000 {
        sampler.lag("n1", start + S * second, if second == 5_001 { 7 } else { u64::from(second == 0) * 900 });
    }
    let lag = |from: u32, to: u32| sampler.servers(start + S * from, start + S * to).remove(0);
    let measured = lag(1, 10_000);
    assert_eq!(
        (measured.raft_lag_max, measured.raft_lag[0].entries),
        (Some(7), 900),
        "the warm-up is in the series alone"
    );
    assert!(measured.raft_lag.len() <= MOST, "{}", measured.raft_lag.len());
    assert_eq!(lag(20_000, 30_000).raft_lag_max, None);
}

#[test]
fn the_wait_of_an_ended_thread_stays_counted() {
    let mut process = Process::default();
    process.set_pid(Some(10), Duration::ZERO);
    let reading = |waited: u32| Reading {
        cpu_ticks: 0,
        rss_pages: 1,
        disk_written: None,
        waited: Some(S * waited),
        suspended: false,
    };
    // A thread with a wait of two seconds ends before the third reading.
    for (second, waited) in [(0, 0), (10, 3), (20, 1), (30, 4)] {
        process.push(S * second, Some(reading(waited)));
    }
    let waits: Vec<_> = process.usage(S, S * 30).series.iter().map(|point| point.cpu_wait_percent).collect();
    assert_eq!(waits, [None, Some(30.0), Some(0.0), Some(30.0)]);
    process.set_pid(Some(11), S * 30);
    process.push(S * 40, Some(reading(1)));
    assert_eq!(process.usage(S * 30, S * 40).cpu_wait_percent_mean, Some(10.0));
}

#[test]
fn a_leader_is_recorded_when_it_changes() {
    let env = Env::seeded(1);
    let start = env.now();
    let sampler = Sampler::new(env, start);
    let lead = |second, server: Option<&str>| {
        sampler.leaders(start + S * second, [("KV_a".to_owned(), server.map(str::to_owned))].into());
    };
    lead(5, Some("n1"));
    lead(10, Some("n1"));
    lead(15, None);
    lead(20, Some("n2"));
    let led: Vec<_> = sampler.led().into_iter().map(|led| (led.t_ns / 1_000_000_000, led.server)).collect();
    assert_eq!(led, [(5, Some("n1".to_owned())), (15, None), (20, Some("n2".to_owned()))]);
}

#[tokio::test(start_paused = true)]
#[cfg(target_os = "linux")]
async fn this_process_is_sampled_and_an_absent_one_is_not() {
    let env = Env::seeded(1);
    let start = env.now();
    let sampler = Sampler::new(env.clone(), start);
    sampler.set_pid("external", None);
    env.within(start + S * 10 + S / 2, sampler.run()).await.unwrap_err();
    let own = sampler.own(start, start + S * 10);
    assert_eq!(own.pid, Some(std::process::id()));
    assert_eq!(own.series.len(), 11);
    assert!(own.cpu_percent_mean.is_some() && own.rss_bytes_max > Some(100_000), "{own:?}");
    assert_eq!(sampler.servers(start, start + S * 10)[0].usage, Usage::default());
    assert_eq!(sampler.servers_cpu_percent(start, start + S), None);
    assert!(sampler.other_cpu_percent(start, start + S * 10).is_some());
    let machine = sampler.machine(start, start + S * 10).unwrap();
    assert_eq!((machine.series.len(), machine.series[0].cpu_percent), (11, None));
    assert!(machine.memory_bytes > own.rss_bytes_max && machine.cpu_percent_mean.is_some(), "{machine:?}");
    let gone = u32::MAX >> 1;
    sampler.set_pid("gone", Some(gone));
    sampler.sample();
    assert_eq!(sampler.servers(start, env.now())[1].usage.series, []);
}

#[tokio::test]
#[cfg(target_os = "linux")]
async fn busy_child_of_a_node_is_not_other_work() {
    let env = Env::system();
    let (start, sampler) = (env.now(), Sampler::new(env.clone(), env.now()));
    // The node only waits. Its child is busy for as long as the node lives.
    let mut node = tokio::process::Command::new("sh");
    let node = node.args(["-c", "while [ -d /proc/$$ ]; do :; done & wait"]).kill_on_drop(true).spawn().unwrap();
    sampler.set_node("node-1", node.id());
    while sampler
        .nodes_cpu_percent(start, env.now())
        .is_none_or(|cpu| cpu * env.now().since(start).as_secs_f64() < 10.0)
    {
        assert!(env.now() < start + S * 60, "the child's CPU does not count");
        env.sleep(S / 50).await;
        sampler.sample();
    }
    let end = env.now();
    let without = sampler.other_cpu_percent(start, end).unwrap();
    sampler.state.lock().nodes.clear();
    assert!(without < sampler.other_cpu_percent(start, end).unwrap());
}
