//! The messages of the company's schedules. Each due time is sent once in the fleet.
//!
//! After downtime, the node sends only the latest message of each schedule. The node that sends holds the lease
//! `worker:scheduler`, and claims each time in the slot `fires` first. A schedule ignores the times before the activation that
//! added or changed it. The node records each message that it has stored.
//! Tests: `engine/node/src/tests/inbox.rs`, `control/tests/schedules.rs`.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::Error;
use coordproto::slot::LEDGER_RETENTION;
use crewlet_state::applied::Applied;
use crewlet_state::database::ScheduledRun;
use crewlet_state::fleet_store::FleetStore;
use engine::backoff::Backoff;
use engine::slots::fires::FireClaim;
use engine::{failover, tasks};
use jiff::tz::TimeZoneDatabase;
use jiff::{SignedDuration, Timestamp};
use nodeproto::company::Times;
use nodeproto::posture::gate::Work;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::schedules::ScheduleStarts;

use super::{Duty, Parts};
use crate::control::start_schedules;
use crate::duties::runs::{delivery_id, send_copy};

/// The work of the node that sends.
const DUTY: Duty = Duty { lease: "worker:scheduler", ttl: Duration::from_secs(30), kind: Work::ScheduleTick };
const TICK: Duration = Duration::from_secs(10);

/// How late a missed message is still sent.
const LATE_MAX: SignedDuration = SignedDuration::from_hours(24);
/// How long a claimed message is sent again while the store does not answer.
const SEND_WITHIN: Duration = Duration::from_secs(3600);
const _: () = assert!(LATE_MAX.as_secs().unsigned_abs() + SEND_WITHIN.as_secs() <= LEDGER_RETENTION.start().as_secs());
/// A due time this shortly before its schedule's start still counts, because the node checks every 10 s.
const BEFORE: SignedDuration = SignedDuration::from_secs(15);

/// Sends the messages that are due while this node may, and no other one does.
pub(crate) async fn run(parts: &Parts) {
    DUTY.take(parts, || follow(parts)).await;
}

async fn follow(parts: &Parts) {
    let mut handled = HashSet::new();
    let mut starts = Starts::default();
    let mut known: Option<Timetable> = None;
    loop {
        let mut seen = HashSet::new();
        if let Some(applied) = parts.runtime.current() {
            starts.read(&parts.fleet_store, &applied).await;
            known.take_if(|table| !Arc::ptr_eq(&table.applied, &applied));
            let table = known.get_or_insert_with(|| Timetable::of(applied));
            for due in table.due(starts.known.as_ref(), parts.fleet_store.time(&parts.env)) {
                let fire = format!("{}/{}@{}", due.seat, due.schedule, due.at);
                if handled.contains(&fire) || send(parts, &due, &fire).await {
                    seen.insert(fire);
                }
            }
        }
        handled = seen;
        parts.env.sleep(TICK).await;
    }
}

/// Since when the schedules are unchanged.
#[derive(Default)]
struct Starts {
    /// The activation that needs no further read.
    of: Option<Timestamp>,
    /// Without it, only the times after the activation are certain.
    known: Option<ScheduleStarts>,
}

impl Starts {
    /// Asks the store once for each activation, and again after an unknown answer.
    async fn read(&mut self, fleet_store: &FleetStore, applied: &Applied) {
        if self.of == Some(applied.activated_at) {
            return;
        }
        *self = match start_schedules(fleet_store, applied).await {
            Ok(known) => Starts { of: Some(applied.activated_at), known: Some(known) },
            Err(error) => {
                tracing::warn!(%error, "schedule_starts_unknown");
                Starts { of: matches!(error, Error::BadArgument(_)).then_some(applied.activated_at), known: None }
            }
        };
    }
}

/// The last due time of a schedule.
struct Due<'a> {
    seat: &'a str,
    schedule: &'a str,
    message: &'a str,
    at: Timestamp,
}

/// The schedules of a company that have times. A tick then searches once for each pattern, and parses and hashes nothing.
struct Timetable {
    applied: Arc<Applied>,
    /// Each pattern, with the seat, the name and the digest of its schedules.
    patterns: Vec<(Times, Vec<[String; 3]>)>,
}

impl Timetable {
    fn of(applied: Arc<Applied>) -> Timetable {
        let mut by_pattern = BTreeMap::<&str, Vec<_>>::new();
        for (seat, name, schedule, digest) in applied.schedules() {
            by_pattern.entry(&schedule.cron).or_default().push([seat.to_owned(), name.to_owned(), digest]);
        }
        let patterns = by_pattern.into_iter().filter_map(|(pattern, schedules)| Some((Times::of(pattern)?, schedules)));
        let patterns = patterns.collect();
        Timetable { applied, patterns }
    }

    fn due(&self, starts: Option<&ScheduleStarts>, now: Timestamp) -> Vec<Due<'_>> {
        let Applied { company, activated_at, .. } = &*self.applied;
        let zone = TimeZoneDatabase::bundled().get(company.time_zone.name()).expect("the document was checked");
        let mut due = Vec::new();
        for (times, schedules) in &self.patterns {
            let Some(at) = times.latest(now, &zone).filter(|at| now.duration_since(*at) < LATE_MAX) else { continue };
            for [seat, schedule, digest] in schedules {
                let start = starts.and_then(|starts| starts.of(digest)).unwrap_or(*activated_at);
                if start.duration_since(at) < BEFORE {
                    due.push(Due { seat, schedule, message: &company.roles[seat].schedules[schedule].message, at });
                }
            }
        }
        due
    }
}

/// Sends a message, unless another node has claimed its time. Returns whether that time is settled.
async fn send(parts: &Parts, due: &Due<'_>, fire: &str) -> bool {
    let env = parts.env.clone();
    let fleet_store = parts.fleet_store.clone();
    let local = parts.local.clone();
    let now = fleet_store.time(&env);
    let claim = async { fleet_store.fires().claim_fire(fire, now).await };
    match failover::wait(&env, claim).await {
        Ok(FireClaim::Claimed) => {}
        Ok(FireClaim::Taken) => return true,
        // If the claim was stored, the message is missing. That is better than work that is done twice.
        Err(error) => {
            tracing::warn!(fire, %error, "scheduled_message_waits");
            return false;
        }
    }
    let id = delivery_id(due.schedule, due.at);
    let from = format!("schedule:{}", due.schedule);
    let delivery = Delivery { id, from, text: due.message.to_owned(), at: now };
    let seat = due.seat.to_owned();
    let fire = fire.to_owned();
    let until = env.now() + SEND_WITHIN;
    let schedule = due.schedule.to_owned();
    let due_at = due.at;
    let is_non_member = parts.is_non_member;
    // No other node sends it, so this one does even if it loses the duty.
    tasks::detach(async move {
        let mut retry = Backoff::default();
        while env.now() < until {
            match crewlet_state::mail::post::send(&fleet_store, &seat, None, &delivery).await {
                Ok(_) => {
                    let run = ScheduledRun { id: fire, schedule, seat, due_at, fired_at: env.wall() };
                    if let Err(error) = local.record_run(&run).await {
                        tracing::warn!(fire = run.id, %error, "scheduled_run_not_recorded");
                    }
                    if is_non_member {
                        send_copy(&fleet_store, run).await;
                    }
                    return;
                }
                Err(Error::BadArgument(error)) => return tracing::warn!(fire, %error, "scheduled_message_refused"),
                Err(Error::Unknown(unknown)) => tracing::warn!(fire, %unknown, "scheduled_message_waits"),
            }
            retry.wait(&env).await;
        }
    });
    true
}
