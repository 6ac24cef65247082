//! Measures a member's disk and round trips, and shares them with the other members. It kills a broker whose disk hangs.
//!
//! `docs/internals/cluster.md` has the rules. Uses [`coordproto::fitness`] and `leaders`. Tests: `engine/node/tests/node/faults/fitness.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use coordproto::clock::TOLERATED;
use coordproto::fault::Kind;
use coordproto::fitness::{Candidates, SUBJECT, Timings};
use engine::env::{Env, Instant};
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::{Options, Own, leaders};
use crate::plane::ask::{Topic, json};
use crate::plane::{Plane, subject};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time that a write or a question can measure.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// A disk hangs after this many timeouts in a row.
const HUNG_AFTER: u32 = 3;
/// How long a disk that hung stays named after its broker writes again.
const HANG_NAMED_FOR: Duration = Duration::from_secs(30);
/// How long a member's last answer counts for a kill. A hung broker may carry no further ones.
const ANSWER_KEPT_FOR: Duration = Duration::from_secs(20);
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

/// Runs as long as the member.
pub(super) async fn run(options: &Options, own: &Own, plane: &Plane) {
    let (timings, known) = (Mutex::<Timings>::default(), Mutex::<Candidates>::default());
    let hung_at = Mutex::new(None);
    let own_subject = subject(SUBJECT, &options.node);
    let answer = |_| std::future::ready(Some(json(&*timings.lock())));
    let answers = Topic(&options.env, plane.broadcast(), &own_subject)
        .serve(answer, |unknown| tracing::debug!(%unknown, "links_unknown"));
    let compare = async {
        let (mut links, mut heard, mut leaders) = (BTreeMap::new(), BTreeMap::new(), leaders::Watch::default());
        loop {
            options.env.sleep(PROBE_INTERVAL).await;
            let candidates = survey(options, plane, &mut links, &timings).await;
            let (now, mut lately) = (options.env.now(), candidates.clone());
            heard.extend(lately.timings.into_iter().map(|(member, timings)| (member, (now, timings))));
            heard.retain(|_, (at, _)| now.since(*at) < ANSWER_KEPT_FOR);
            lately.timings = heard.iter().map(|(member, (_, timings))| (member.clone(), timings.clone())).collect();
            *known.lock() = lately;
            let mut slow = Box::pin(leaders.look(options, own, &candidates)).await;
            if hung_at.lock().is_some() {
                let (node, what) = (&options.node, "did not return, so its node has killed the broker. Check its disk");
                slow.insert(node.clone(), format!("synced writes on {node} {what}"));
            }
            options.faults.set(Kind::MemberSlow, slow);
        }
    };
    tokio::join!(answers, Box::pin(compare), Box::pin(watch_disk(options, own, &timings, &known, &hung_at)));
}

async fn watch_disk(
    Options { env, node, .. }: &Options,
    own: &Own,
    timings: &Mutex<Timings>,
    known: &Mutex<Candidates>,
    hung_at: &Mutex<Option<Instant>>,
) {
    let (mut probe, mut samples, mut timeouts) = (own.disk.clone(), Samples::default(), 0);
    loop {
        // The others must write before and after this write. A stall of all disks then kills no broker.
        let (next, was_spare) = (env.now() + PROBE_INTERVAL, known.lock().can_spare(node));
        let took = probe.measure(PROBE_TIMEOUT).await;
        timeouts = if took == Ok(PROBE_TIMEOUT) { timeouts + 1 } else { 0 };
        let (times, writes) = match took {
            Ok(took) => (samples.add(took), took < PROBE_TIMEOUT),
            Err(_) => {
                samples = Samples::default();
                (None, false)
            }
        };
        {
            let mut timings = timings.lock();
            (timings.disk, timings.writes) = (times.map(|[fastest, ..]| fastest), writes);
            timings.jitter = times.map_or(Duration::ZERO, |[fastest, .., slow, _]| slow - fastest);
            let mut hung_at = hung_at.lock();
            *hung_at = hung_at.map(|at| if timings.writes { at } else { env.now() });
            hung_at.take_if(|at| env.now().since(*at) >= HANG_NAMED_FOR);
        }
        if timeouts >= HUNG_AFTER && was_spare && known.lock().can_spare(node) {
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
    plane: &Plane,
    links: &mut BTreeMap<String, Samples>,
    own: &Mutex<Timings>,
) -> Candidates {
    let (Options { env, node, members, .. }, mut all) = (options, Candidates::default());
    let asked = Vec::from_iter(members.iter().map(|member| ping(env, plane, member)));
    let answers = members.iter().cloned().zip(join_all(asked).await);
    let mut answers = BTreeMap::from_iter(answers.filter_map(|(member, answer)| Some((member, answer?))));
    // The question to itself shows the delays of this node and its broker.
    let echo = answers.remove(node).map_or(PROBE_TIMEOUT, |(_, took)| took);
    links.retain(|member, _| answers.contains_key(member));
    let mut own = own.lock();
    own.round_trips.clear();
    for (member, (timings, took)) in answers {
        let times = links.entry(member.clone()).or_default().add(took.saturating_sub(echo));
        own.round_trips.extend(times.map(|[_, _, median, ..]| (member.clone(), median)));
        all.timings.insert(member, timings);
    }
    all.timings.insert(node.clone(), own.clone());
    let offsets = plane.offsets(env);
    let wrong = offsets.members().filter(|(_, ahead)| offsets.is_confirmed() && ahead.unsigned_abs() > TOLERATED);
    (all.members, all.wrong_clocks) = (members.clone(), wrong.map(|(member, _)| member.to_owned()).collect());
    all
}

/// A member's answer, and the mean time to it. `None` is unknown.
async fn ping(env: &Env, plane: &Plane, member: &str) -> Option<(Timings, Duration)> {
    let (subject, began, mut last) = (subject(SUBJECT, member), env.now(), None);
    for count in 1..=PINGS {
        let left = (began + PROBE_TIMEOUT).since(env.now());
        let Some(timings) = Topic(env, plane.broadcast(), &subject).ask_one(Bytes::new(), left).await else { break };
        last = Some((timings, env.now().since(began) / count));
    }
    last
}
