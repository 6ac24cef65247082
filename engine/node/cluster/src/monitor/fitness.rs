//! Measures a member's disk and round trips, and shares them with the other members. It kills a broker whose disk hangs.
//!
//! `docs/internals/cluster.md` has the rules. Uses [`nodeproto::fitness`] and `leaders`. Tests: `engine/node/tests/node/faults/fitness.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use coordproto::clock::TOLERATED;
use crewlet_state::fleet_store::ask::{Topic, json};
use crewlet_state::fleet_store::{FleetStore, subject};
use engine::env::{Env, Instant};
use futures_util::future::join_all;
use nodeproto::fault::Kind;
use nodeproto::fitness::{Candidates, SUBJECT, Timings};
use parking_lot::Mutex;

use super::suspicion::{Suspicion, Suspicions};
use super::{Options, Own, leaders};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time that a write or a question can measure.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A disk hangs after this many timeouts in a row.
const HUNG_AFTER: u32 = 3;
/// How long a disk that hung stays named after its broker writes again.
const HANG_NAMED_FOR: Duration = Duration::from_secs(30);
/// A round trip is the mean of this many, so that lost packets count.
const PINGS: u32 = 3;
/// A member reports on this many measurements.
const SAMPLES: usize = 5;

#[derive(Default)]
struct Samples(VecDeque<Duration>);

impl Samples {
    /// Returns all, the fastest first, once there are enough.
    fn add(&mut self, time: Duration) -> Option<[Duration; SAMPLES]> {
        self.0.push_front(time);
        self.0.truncate(SAMPLES);
        let mut sorted = Vec::from_iter(self.0.iter().copied());
        sorted.sort_unstable();
        sorted.try_into().ok()
    }
}

/// The measurements of the link to one member.
#[derive(Default)]
struct Link {
    round_trips: Samples,
    first_replies: Samples,
}

/// A member's answer, and how long it took.
struct Pong {
    timings: Timings,
    first: Duration,
    mean: Duration,
}

/// Runs as long as the member.
pub(super) async fn run(options: &Options, own: &Own, fleet_store: &FleetStore) {
    let env = &options.env;
    let timings = Mutex::<Timings>::default();
    let hung_at = Mutex::new(None);
    let own_subject = subject(SUBJECT, &options.node);
    let answer = |_| std::future::ready(Some(json(&own.suspicions.announce(timings.lock().clone()))));
    let answers = Topic(env, fleet_store.broadcast(), &own_subject)
        .serve(answer, |unknown| tracing::debug!(%unknown, "links_unknown"));
    let compare = async {
        let mut links = BTreeMap::new();
        let mut leaders = leaders::Watch::default();
        loop {
            // A survey ends while a starved member runs. After a fixed pause, the next one could meet it running again.
            env.sleep(PROBE_INTERVAL * 3 / 4 + env.jitter(PROBE_INTERVAL / 2)).await;
            let candidates = survey(options, fleet_store, &mut links, &timings, &own.suspicions).await;
            own.suspicions.hear(&candidates, env.now());
            let mut slow = Box::pin(leaders.look(options, own, &candidates)).await;
            if hung_at.lock().is_some() {
                let node = &options.node;
                let what = "did not return, so its node has killed the broker. Check its disk";
                slow.insert(node.clone(), format!("synced writes on {node} {what}"));
            }
            options.faults.set(Kind::MemberSlow, slow);
        }
    };
    tokio::join!(answers, Box::pin(compare), Box::pin(watch_disk(options, own, &timings, &hung_at)));
}

async fn watch_disk(
    Options { env, node, .. }: &Options,
    own: &Own,
    timings: &Mutex<Timings>,
    hung_at: &Mutex<Option<Instant>>,
) {
    let mut probe = own.disk.clone();
    let mut samples = Samples::default();
    let mut timeouts = 0;
    loop {
        // The others must write before and after this write. A stall of all disks then kills no broker.
        let could_stop = own.suspicions.may_stop(Suspicion::HungDisk, env.now());
        let next = env.now() + PROBE_INTERVAL;
        let took = probe.measure(PROBE_TIMEOUT).await;
        timeouts = if took == Ok(PROBE_TIMEOUT) { timeouts + 1 } else { 0 };
        own.suspicions.set(Suspicion::HungDisk, timeouts > 0, env.now());
        let (times, writes) = match took {
            Ok(took) => (samples.add(took), took < PROBE_TIMEOUT),
            Err(_) => {
                samples = Samples::default();
                (None, false)
            }
        };
        {
            let mut timings = timings.lock();
            timings.disk = times.map(|[fastest, ..]| fastest);
            timings.writes = writes;
            timings.jitter = times.map_or(Duration::ZERO, |[fastest, .., slow, _]| slow - fastest);
            let mut hung_at = hung_at.lock();
            *hung_at = hung_at.map(|at| if timings.writes { at } else { env.now() });
            hung_at.take_if(|at| env.now().since(*at) >= HANG_NAMED_FOR);
        }
        if timeouts >= HUNG_AFTER && could_stop && own.suspicions.may_stop(Suspicion::HungDisk, env.now()) {
            timeouts = 0;
            match probe.kill_server() {
                Ok(false) => {}
                Ok(true) => {
                    *hung_at.lock() = Some(env.now());
                    tracing::error!(member = node, "broker_disk_hangs");
                }
                Err(error) => tracing::error!(member = node, %error, "broker_member_not_killed"),
            }
        }
        env.sleep_until(next).await;
    }
}

async fn survey(
    options: &Options,
    fleet_store: &FleetStore,
    links: &mut BTreeMap<String, Link>,
    own: &Mutex<Timings>,
    suspicions: &Suspicions,
) -> Candidates {
    let Options { env, node, members, .. } = options;
    let mut all = Candidates::default();
    let asked = Vec::from_iter(members.iter().map(|member| ping(env, fleet_store, member)));
    let answers = members.iter().cloned().zip(join_all(asked).await);
    let mut answers = BTreeMap::from_iter(answers.filter_map(|(member, answer)| Some((member, answer?))));
    // The question to itself shows the delays of this node and its broker.
    let echo = answers.remove(node).map_or(PROBE_TIMEOUT, |pong| pong.mean);
    links.retain(|member, _| answers.contains_key(member));
    let mut own = own.lock();
    own.round_trips.clear();
    own.first_replies.clear();
    for (member, pong) in answers {
        let link = links.entry(member.clone()).or_default();
        let median = |[_, _, median, ..]: [Duration; SAMPLES]| (member.clone(), median);
        own.round_trips.extend(link.round_trips.add(pong.mean.saturating_sub(echo)).map(median));
        own.first_replies.extend(link.first_replies.add(pong.first.saturating_sub(echo)).map(median));
        all.timings.insert(member, pong.timings);
    }
    all.timings.insert(node.clone(), suspicions.announce(own.clone()));
    let offsets = fleet_store.offsets(env);
    let wrong = offsets.members().filter(|(_, ahead)| offsets.is_confirmed() && ahead.unsigned_abs() > TOLERATED);
    all.members = members.clone();
    all.wrong_clocks = wrong.map(|(member, _)| member.to_owned()).collect();
    all
}

/// `None` is unknown.
async fn ping(env: &Env, fleet_store: &FleetStore, member: &str) -> Option<Pong> {
    let subject = subject(SUBJECT, member);
    let began = env.now();
    let mut last: Option<Pong> = None;
    for count in 1..=PINGS {
        let left = (began + PROBE_TIMEOUT).since(env.now());
        let Some(timings) = Topic(env, fleet_store.broadcast(), &subject).ask_one(Bytes::new(), left).await else {
            break;
        };
        let took = env.now().since(began);
        last = Some(Pong { timings, first: last.map_or(took, |pong| pong.first), mean: took / count });
    }
    last
}
