//! CPU, memory, disk writes and waits of the brokers, the generator and the machine, sampled once a second. The sampler also
//! records suspended brokers, leaders of streams, and the number of held seats.
//!
//! The source is `/proc`, so it works on Linux only. Elsewhere, and for remote servers, the report has null. Times are stored as
//! totals, added up across restarts. The mean of a period is therefore the difference between its two ends. It is exact at a call
//! of [`Sampler::sample`], and interpolated between samples.
//!
//! CPU time counts in clock ticks, usually 10 ms. The use between a process's last sample and its end is lost.

mod nodes;

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use engine::env::{Env, Instant};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::measure::histogram::nanos;

const PERIOD: Duration = Duration::from_secs(1);
/// The most samples of a process. Beyond them, every second one is discarded and the period doubles.
const MOST: usize = 4096;

/// A fault of a broker, either injected or detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Fault {
    pub t_ns: u64,
    pub kind: String,
    pub server: String,
    pub detail: String,
}

/// A process's resource use in a report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Usage {
    pub pid: Option<u32>,
    pub cpu_percent_mean: Option<f64>,
    pub cpu_wait_percent_mean: Option<f64>,
    pub rss_bytes_max: Option<u64>,
    pub series: Vec<UsagePoint>,
}

/// One sample of a process.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct UsagePoint {
    pub t_ns: u64,
    pub cpu_percent: Option<f64>,
    pub cpu_wait_percent: Option<f64>,
    pub rss_bytes: u64,
    pub disk_written_bytes: Option<u64>,
}

/// A broker's lag at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct LagPoint {
    pub t_ns: u64,
    pub entries: u64,
}

/// The machine of the generator, with everything that runs on it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Machine {
    pub memory_bytes: Option<u64>,
    pub cpu_percent_mean: Option<f64>,
    pub cpu_wait_percent_mean: Option<f64>,
    pub disk_wait_percent_mean: Option<f64>,
    pub memory_wait_percent_mean: Option<f64>,
    pub series: Vec<MachinePoint>,
}

/// One sample of the machine.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct MachinePoint {
    pub t_ns: u64,
    pub cpu_percent: Option<f64>,
    pub cpu_wait_percent: Option<f64>,
    pub disk_wait_percent: Option<f64>,
    pub memory_wait_percent: Option<f64>,
}

/// The leader of a stream from this time on; `None` when no broker led it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Led {
    pub t_ns: u64,
    pub stream: String,
    pub server: Option<String>,
}

/// How many seats had a holder at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct SeatsPoint {
    pub t_ns: u64,
    pub seats: u64,
}

/// A broker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Server {
    pub name: String,
    #[serde(flatten)]
    pub usage: Usage,
    pub raft_lag_max: Option<u64>,
    pub raft_lag: Vec<LagPoint>,
}

/// One reading of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    /// User and system time so far, in clock ticks.
    pub cpu_ticks: u64,
    /// Resident memory in pages.
    pub rss_pages: u64,
    /// Total bytes written to disk.
    pub disk_written: Option<u64>,
    /// How long its current threads were ready to run and waited for a core.
    pub waited: Option<Duration>,
    /// Whether a signal or a debugger has suspended the process.
    pub suspended: bool,
}

impl Reading {
    /// Parses the texts of `/proc/PID/stat` and `/proc/PID/statm`; `None` for an ended process and for an unknown format. See
    /// proc(5).
    pub fn parse(stat: &str, statm: &str) -> Option<Reading> {
        // The command is in parentheses and may itself contain spaces and parentheses.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let state = fields.next()?;
        if matches!(state, "Z" | "X" | "x") {
            return None;
        }
        let mut times = fields.skip(10).map(str::parse::<u64>);
        let user = times.next()?.ok()?;
        let system = times.next()?.ok()?;
        let rss_pages = statm.split_whitespace().nth(1)?.parse().ok()?;
        let suspended = matches!(state, "T" | "t");
        Some(Reading { cpu_ticks: user + system, rss_pages, disk_written: None, waited: None, suspended })
    }

    pub(crate) fn rss_bytes(&self) -> u64 {
        self.rss_pages * rustix::param::page_size() as u64
    }

    pub(crate) fn of(pid: u32) -> Option<Reading> {
        let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let reading = Reading::parse(&read("stat")?, &read("statm")?)?;
        let disk_written = read("io").and_then(|io| disk_written(&io));
        Some(Reading { disk_written, waited: waited(pid), ..reading })
    }
}

/// The waiting time of a process: the sum over its threads, because `/proc/PID/schedstat` has only the first one.
fn waited(pid: u32) -> Option<Duration> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    // A thread may end between the listing and the read.
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("schedstat")).ok());
    stats.map(|stat| run_delay(&stat)).reduce(|sum, more| Some(sum? + more?))?
}

/// Samples processes on the time axis of a run.
pub struct Sampler {
    env: Env,
    origin: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    period: Duration,
    /// The busy time of all cores. Only the CPU time of these samples is used.
    machine: Process,
    ignores_machine: bool,
    /// How long at least one task of the machine waited, for each resource in [`PRESSURES`].
    pressures: [Process; 3],
    own: Process,
    servers: BTreeMap<String, Process>,
    nodes: BTreeMap<String, Process>,
    faults: Vec<Fault>,
    leaders: Vec<Led>,
    seats: Vec<SeatsPoint>,
}

/// The files of `/proc/pressure`, in the order of a [`MachinePoint`].
const PRESSURES: [&str; 3] = ["cpu", "io", "memory"];

impl Sampler {
    /// A sampler of this process, with a time axis that begins at `origin`.
    pub fn new(env: Env, origin: Instant) -> Sampler {
        let mut own = Process::default();
        own.set_pid(Some(std::process::id()), Duration::ZERO);
        Sampler { env, origin, state: Mutex::new(State { period: PERIOD, own, ..State::default() }) }
    }

    /// Assigns process `pid` to `server`; `None` when it has no process on this machine. A server keeps its name and totals
    /// across restarts.
    pub fn set_pid(&self, server: &str, pid: Option<u32>) {
        let at = self.now();
        self.state.lock().servers.entry(server.to_owned()).or_default().set_pid(pid, at);
    }

    /// Leaves the machine's load unknown. On a simulated clock, it would depend on the work beside the test.
    #[cfg(test)]
    pub(crate) fn ignore_machine(&self) {
        self.state.lock().ignores_machine = true;
    }

    /// Samples every process now.
    pub fn sample(&self) {
        let at = self.now();
        let state = &mut *self.state.lock();
        if !state.ignores_machine
            && let Some(busy) = fs::read_to_string("/proc/stat").ok().and_then(|stat| busy_ticks(&stat))
        {
            state.machine.samples.push(Sample::total(at, cpu_time(busy)));
        }
        for (resource, process) in PRESSURES.into_iter().zip(&mut state.pressures) {
            let text = fs::read_to_string(format!("/proc/pressure/{resource}")).ok();
            process.samples.extend(text.and_then(|text| pressure(&text)).map(|total| Sample::total(at, total)));
        }
        state.own.sample(at);
        state.nodes.values_mut().for_each(|node| node.sample_with_children(at));
        let mut full = state.own.samples.len() > MOST;
        for (name, process) in &mut state.servers {
            let before = process.suspended;
            process.sample(at);
            if process.pid.is_some() && process.suspended != before {
                let (kind, detail) = if before { ("resume", "resumed") } else { ("suspend", "suspended") };
                let kind = kind.to_owned();
                let server = name.clone();
                let detail = detail.to_owned();
                state.faults.push(Fault { t_ns: nanos(at), kind, server, detail });
            }
            full |= process.samples.len() > MOST;
        }
        if full {
            state.period *= 2;
            state.machine.thin();
            state.pressures.iter_mut().for_each(Process::thin);
            state.own.thin();
            state.servers.values_mut().chain(state.nodes.values_mut()).for_each(Process::thin);
        }
    }

    /// Records the most missing log entries of any stream on `server`, at `at`.
    pub fn lag(&self, server: &str, at: Instant, entries: u64) {
        let mut state = self.state.lock();
        let points = &mut state.servers.entry(server.to_owned()).or_default().lag;
        points.push(LagPoint { t_ns: nanos(at.since(self.origin)), entries });
        if points.len() > MOST {
            // When joining neighbours, the larger lag stays.
            *points =
                points.chunks(2).filter_map(|two| two.iter().max_by_key(|point| point.entries).copied()).collect();
        }
    }

    /// Records which broker leads each stream at `at`. Only changes are kept.
    pub fn leaders(&self, at: Instant, now: BTreeMap<String, Option<String>>) {
        let t_ns = nanos(at.since(self.origin));
        let leaders = &mut self.state.lock().leaders;
        for (stream, server) in now {
            let last = leaders.iter().rfind(|led| led.stream == stream);
            if last.is_none_or(|last| last.server != server) {
                leaders.push(Led { t_ns, stream, server });
            }
        }
    }

    /// Records how many seats have a holder at `at`.
    pub fn seats(&self, at: Instant, seats: u64) {
        let State { seats: points, period, .. } = &mut *self.state.lock();
        let t_ns = nanos(at.since(self.origin));
        // In a long run, new points become as rare as the samples. Otherwise each halving would thin out the start again.
        if *period > PERIOD && points.last().is_some_and(|last| t_ns < last.t_ns + nanos(*period)) {
            return;
        }
        points.push(SeatsPoint { t_ns, seats });
        if points.len() > MOST {
            *points = points.iter().copied().step_by(2).collect();
        }
    }

    /// Each change of a stream's leader.
    pub fn led(&self) -> Vec<Led> {
        self.state.lock().leaders.clone()
    }

    /// How many seats had a holder, over time.
    pub fn seats_held(&self) -> Vec<SeatsPoint> {
        self.state.lock().seats.clone()
    }

    /// The machine, with its means between `from` and `to`; `None` when it was not sampled.
    pub fn machine(&self, from: Instant, to: Instant) -> Option<Machine> {
        let from = from.since(self.origin);
        let to = to.since(self.origin);
        let state = self.state.lock();
        let mean = |process: &Process| process.cpu_percent(from, to).map(tenths);
        let [cpu, disk, memory] = &state.pressures;
        let since = |process: &Process, before: Option<Duration>, at| process.cpu_percent(before?, at).map(tenths);
        let times = state.machine.samples.iter().map(|sample| sample.at);
        let earlier = std::iter::once(None).chain(times.clone().map(Some));
        let point = |(at, before): (Duration, Option<Duration>)| MachinePoint {
            t_ns: nanos(at),
            cpu_percent: since(&state.machine, before, at),
            cpu_wait_percent: since(cpu, before, at),
            disk_wait_percent: since(disk, before, at),
            memory_wait_percent: since(memory, before, at),
        };
        (!state.machine.samples.is_empty()).then(|| Machine {
            memory_bytes: fs::read_to_string("/proc/meminfo").ok().and_then(|text| memory_bytes(&text)),
            cpu_percent_mean: mean(&state.machine),
            cpu_wait_percent_mean: mean(cpu),
            disk_wait_percent_mean: mean(disk),
            memory_wait_percent_mean: mean(memory),
            series: times.zip(earlier).map(point).collect(),
        })
    }

    /// Samples once a second until dropped.
    pub async fn run(&self) {
        loop {
            self.sample();
            let period = self.state.lock().period;
            self.env.sleep(period).await;
        }
    }

    /// The generator's use, with its mean between `from` and `to`.
    pub fn own(&self, from: Instant, to: Instant) -> Usage {
        self.state.lock().own.usage(from.since(self.origin), to.since(self.origin))
    }

    /// Every server, with its mean use and its lag between `from` and `to`.
    pub fn servers(&self, from: Instant, to: Instant) -> Vec<Server> {
        let from = from.since(self.origin);
        let to = to.since(self.origin);
        let server = |(name, process): (&String, &Process)| {
            let measured = process.lag.iter().filter(|point| (nanos(from)..=nanos(to)).contains(&point.t_ns));
            let raft_lag_max = measured.map(|point| point.entries).max();
            Server { name: name.clone(), usage: process.usage(from, to), raft_lag_max, raft_lag: process.lag.clone() }
        };
        self.state.lock().servers.iter().map(server).collect()
    }

    /// Servers that were suspended or resumed, at the time of the sample that showed it.
    pub fn faults(&self) -> Vec<Fault> {
        self.state.lock().faults.clone()
    }

    /// The mean CPU of all servers together between `from` and `to`; 100 is one fully used core. `None` unless every server was
    /// sampled, because the sum would be too small.
    pub fn servers_cpu_percent(&self, from: Instant, to: Instant) -> Option<f64> {
        let from = from.since(self.origin);
        let to = to.since(self.origin);
        let state = self.state.lock();
        let means = state.servers.values().map(|process| process.cpu_percent(from, to));
        means.sum::<Option<f64>>().filter(|_| !state.servers.is_empty()).map(tenths)
    }

    /// The mean CPU between `from` and `to` of all processes except this one, the servers and the run's nodes; 100 is one fully
    /// used core.
    pub fn other_cpu_percent(&self, from: Instant, to: Instant) -> Option<f64> {
        let nodes = self.nodes_cpu_percent(from, to).unwrap_or_default();
        let from = from.since(self.origin);
        let to = to.since(self.origin);
        let state = self.state.lock();
        let ours = state.servers.values().chain([&state.own]);
        // The machine's total does not include servers on other machines.
        let ours: f64 = ours.filter_map(|process| process.cpu_percent(from, to)).sum();
        state.machine.cpu_percent(from, to).map(|all| tenths((all - ours - nodes).max(0.0)))
    }

    /// The machine's totals of CPU time that a hypervisor stole, and of the time in which a task waited for a disk.
    pub(crate) fn stolen_and_disk_wait(&self) -> [Option<Duration>; 2] {
        let read = |path| (!self.state.lock().ignores_machine).then(|| fs::read_to_string(path).ok()).flatten();
        let stolen = read("/proc/stat").and_then(|stat| stolen_ticks(&stat)).map(cpu_time);
        [stolen, read("/proc/pressure/io").and_then(|text| pressure(&text))]
    }

    fn now(&self) -> Duration {
        self.env.now().since(self.origin)
    }
}

#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Duration,
    /// The total CPU time of all processes of the server.
    cpu: Duration,
    /// The total time that its threads waited for a core.
    waited: Option<Duration>,
    /// `None` when the process did not run.
    rss_bytes: Option<u64>,
    disk_written: Option<u64>,
}

impl Sample {
    /// A total that belongs to the whole machine.
    fn total(at: Duration, total: Duration) -> Sample {
        Sample { at, cpu: total, waited: None, rss_bytes: None, disk_written: None }
    }
}

#[derive(Default)]
struct Process {
    pid: Option<u32>,
    last_pid: Option<u32>,
    /// The CPU time of the earlier processes.
    before: Duration,
    /// The waiting time so far, and that of the last reading.
    waited: (Duration, Duration),
    suspended: bool,
    samples: Vec<Sample>,
    rss_bytes_max: Option<u64>,
    lag: Vec<LagPoint>,
}

/// One of the totals of a sample.
type Total = fn(&Sample) -> Option<Duration>;

impl Process {
    fn set_pid(&mut self, pid: Option<u32>, at: Duration) {
        if pid == self.pid {
            return;
        }
        if let Some(last) = self.samples.last().copied() {
            // A new process counts from zero, so the earlier total becomes its base.
            self.before = last.cpu;
            self.samples.push(Sample { at, rss_bytes: None, ..last });
        }
        self.waited.1 = Duration::ZERO;
        self.suspended = false;
        self.pid = pid;
        self.last_pid = pid.or(self.last_pid);
    }

    fn sample(&mut self, at: Duration) {
        if let Some(pid) = self.pid {
            self.push(at, Reading::of(pid));
        }
    }

    fn push(&mut self, at: Duration, reading: Option<Reading>) {
        let Some(reading) = reading else { return self.set_pid(None, at) };
        let cpu = self.before + cpu_time(reading.cpu_ticks);
        let rss_bytes = Some(reading.rss_bytes());
        self.suspended = reading.suspended;
        self.rss_bytes_max = self.rss_bytes_max.max(rss_bytes);
        let waited = reading.waited.map(|now| {
            let (sum, last) = self.waited;
            // The time of a thread that has ended is missing from the reading.
            self.waited = (sum + now.saturating_sub(last), now);
            self.waited.0
        });
        self.samples.push(Sample { at, cpu, waited, rss_bytes, disk_written: reading.disk_written });
    }

    fn thin(&mut self) {
        self.samples = self.samples.iter().copied().step_by(2).collect();
    }

    /// A total time up to `at`, which must lie within the samples.
    fn total_at(&self, at: Duration, of: Total) -> Option<Duration> {
        let after = self.samples.partition_point(|sample| sample.at < at);
        let next = self.samples.get(after).or_else(|| self.samples.last())?;
        let last = self.samples[..after].last().unwrap_or(next);
        let width = next.at.saturating_sub(last.at).as_secs_f64();
        if width == 0.0 {
            return of(next);
        }
        let share = (at.saturating_sub(last.at).as_secs_f64() / width).clamp(0.0, 1.0);
        let last = of(last)?;
        let next = of(next)?;
        Some(last + next.saturating_sub(last).mul_f64(share))
    }

    fn cpu_percent(&self, from: Duration, to: Duration) -> Option<f64> {
        self.percent(from, to, |sample| Some(sample.cpu))
    }

    /// By how much a total grew between `from` and `to`, in percent of that time.
    fn percent(&self, from: Duration, to: Duration, of: Total) -> Option<f64> {
        let from = from.max(self.samples.first()?.at);
        // A stopped server uses no CPU. For a running one, the last sample is the limit.
        let to = if self.pid.is_some() { to.min(self.samples.last()?.at) } else { to };
        let width = to.checked_sub(from).filter(|width| !width.is_zero())?;
        let used = self.total_at(to, of)?.saturating_sub(self.total_at(from, of)?);
        Some(used.as_secs_f64() / width.as_secs_f64() * 100.0)
    }

    fn usage(&self, from: Duration, to: Duration) -> Usage {
        let mut before: Option<Sample> = None;
        let mut series = Vec::new();
        for sample in &self.samples {
            let since = before.replace(*sample).filter(|before| before.at < sample.at);
            let Some(rss_bytes) = sample.rss_bytes else { continue };
            let percent = |of: Total| {
                let before = since.as_ref()?;
                let more = of(sample)?.saturating_sub(of(before)?).as_secs_f64();
                Some(tenths(more / (sample.at - before.at).as_secs_f64() * 100.0))
            };
            series.push(UsagePoint {
                t_ns: nanos(sample.at),
                cpu_percent: percent(|sample| Some(sample.cpu)),
                cpu_wait_percent: percent(|sample| sample.waited),
                rss_bytes,
                disk_written_bytes: sample.disk_written,
            });
        }
        Usage {
            pid: self.last_pid,
            cpu_percent_mean: self.cpu_percent(from, to).map(tenths),
            cpu_wait_percent_mean: self.percent(from, to, |sample| sample.waited).map(tenths),
            rss_bytes_max: self.rss_bytes_max,
            series,
        }
    }
}

/// Converts clock ticks to a duration.
pub(crate) fn cpu_time(ticks: u64) -> Duration {
    let a_second = rustix::param::clock_ticks_per_second().max(1);
    Duration::from_secs(ticks / a_second) + Duration::from_secs(ticks % a_second) / a_second as u32
}

/// The written bytes in the text of `/proc/PID/io`. See proc(5).
fn disk_written(io: &str) -> Option<u64> {
    io.lines().find_map(|line| line.strip_prefix("write_bytes: "))?.trim().parse().ok()
}

/// The time that a thread was ready and waited for a core, in the text of its `schedstat`. It is the second number.
fn run_delay(schedstat: &str) -> Option<Duration> {
    schedstat.split_whitespace().nth(1)?.parse().ok().map(Duration::from_nanos)
}

/// How long at least one task waited, in the text of a file in `/proc/pressure`.
fn pressure(text: &str) -> Option<Duration> {
    let some = text.lines().find_map(|line| line.strip_prefix("some "))?;
    some.rsplit_once("total=")?.1.trim().parse().ok().map(Duration::from_micros)
}

/// The memory of the machine, in the text of `/proc/meminfo`.
fn memory_bytes(meminfo: &str) -> Option<u64> {
    let kib = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?.trim().strip_suffix(" kB")?;
    kib.parse::<u64>().ok().map(|kib| kib * 1024)
}

/// The busy ticks of all cores in the text of `/proc/stat`, including time taken by a hypervisor. See proc(5).
fn busy_ticks(stat: &str) -> Option<u64> {
    let fields = stat.lines().next()?.strip_prefix("cpu ")?.split_whitespace().map(str::parse::<u64>);
    let fields: Vec<u64> = fields.collect::<Result<_, _>>().ok()?;
    // User, nice, system, idle, iowait, irq, softirq, steal. User and nice already include guest time.
    let idle = fields.get(3)? + fields.get(4)?;
    Some(fields.iter().take(8).sum::<u64>() - idle)
}

fn stolen_ticks(stat: &str) -> Option<u64> {
    stat.lines().next()?.split_whitespace().nth(8)?.parse().ok()
}

fn tenths(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

#[cfg(test)]
mod tests;
