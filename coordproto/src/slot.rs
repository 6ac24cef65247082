//! The one table of buckets: retentions and their reasons, how records are removed, and the safe default for unknown.
//!
//! A bucket's age is fixed at its creation, so records with different retentions have different buckets. `docs/reference/slots.md` is
//! written from this table. Tests: in this file.

use std::fmt;
use std::time::Duration;

use crate::answer::BadArgument;

/// The longest TTL of a lease that is neither a seat's nor a presence.
pub const DUTY_TTL_MAX: Duration = hours(3);

/// The retentions that an operator may give the ledger. A schedule catches up for 24 hours, and is sent again for one more.
pub const LEDGER_RETENTION: std::ops::RangeInclusive<Duration> = hours(25)..=days(7);

/// The shortest age that the broker accepts for a bucket.
pub const AGE_MIN: Duration = Duration::from_millis(100);

/// The longest age that the broker accepts: 63 bits of nanoseconds, which is 292 years.
pub const AGE_MAX: Duration = Duration::from_nanos(i64::MAX as u64);

/// One bucket of the coordination store.
#[derive(Debug, PartialEq, Eq)]
pub struct Slot {
    /// Its name; the bucket is `crewlet_<name>` unless a prefix is configured.
    pub name: &'static str,
    /// The question that its records answer.
    pub about: &'static str,
    /// How long a record is kept after it was written.
    pub age: BucketAge,
    /// Why that long.
    pub because: &'static str,
    /// What removes its records.
    pub removed_by: RemovedBy,
    /// The safe default when the answer is unknown.
    pub on_unknown: OnUnknown,
}

impl Slot {
    /// Whether its removal markers must be swept. Without an age, a marker would stay for ever.
    pub fn is_swept(&self) -> bool {
        self.age == BucketAge::None && matches!(self.removed_by, RemovedBy::Operations(_))
    }

    /// The age to create the bucket with.
    ///
    /// # Errors
    /// An age that no broker accepts. The error names the slot and the setting.
    pub fn asks_for(&self, retention: &RetentionSettings) -> Result<Option<Duration>, BadArgument> {
        let age = self.age.of(retention);
        match age.and_then(broken_rule) {
            None => Ok(age),
            Some(rule) => {
                let given = format!("{:?} for slot {}, {}", age.unwrap_or_default(), self.name, self.age);
                Err(BadArgument::new("retention", given, rule))
            }
        }
    }

    /// Compares the age `found` of an existing bucket with the age `asked` for by this node.
    pub fn judge(&self, asked: Option<Duration>, found: Option<Duration>) -> AgeDifference {
        match (asked, found) {
            _ if asked == found => AgeDifference::Nothing,
            (Some(_), None) if self.age == BucketAge::LeaseTtl => AgeDifference::Endless,
            (None, Some(age)) => AgeDifference::Forgets(age),
            _ => AgeDifference::Retention,
        }
    }
}

/// How the age of an existing bucket differs from the requested one. The existing age stays in force, except for
/// [`AgeDifference::Endless`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgeDifference {
    /// They are equal.
    Nothing,
    /// The bucket has another age, or none.
    Retention,
    /// The bucket has an age, but its records must never expire.
    Forgets(Duration),
    /// The bucket has no age, but only the age ends its records. They would never end.
    Endless,
}

/// The rule that an age breaks, if any.
pub fn broken_rule(age: Duration) -> Option<String> {
    if age < AGE_MIN {
        Some(format!("the broker keeps records for at least {AGE_MIN:?}"))
    } else if age > AGE_MAX {
        Some(format!("the broker keeps records for at most {} days", AGE_MAX.as_secs() / days(1).as_secs()))
    } else {
        None
    }
}

/// How long a bucket keeps a record.
#[derive(Debug, PartialEq, Eq)]
pub enum BucketAge {
    /// The configured lease TTL. The expiry is what ends a lease.
    LeaseTtl,
    /// This many configured rate windows.
    RateWindows(u32),
    /// This many configured reconcile intervals.
    ReconcileIntervals(u32),
    /// A fixed age.
    Fixed(Duration),
    /// A fixed age. An existing bucket with a shorter age is raised to it, and never lowered.
    AtLeast(Duration),
    /// For ever.
    None,
}

/// Prints where the age comes from.
impl fmt::Display for BucketAge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            BucketAge::LeaseTtl => f.write_str("the lease TTL"),
            BucketAge::RateWindows(windows) => write!(f, "{windows} rate windows"),
            BucketAge::ReconcileIntervals(intervals) => write!(f, "{intervals} reconcile intervals"),
            BucketAge::Fixed(age) => f.write_str(&spoken(age)),
            BucketAge::AtLeast(age) => write!(f, "{}, or the bucket's longer age", spoken(age)),
            BucketAge::None => f.write_str("none"),
        }
    }
}

/// The age as a whole number of the largest unit that fits.
pub fn spoken(age: Duration) -> String {
    for (shortest, unit, name) in
        [(days(2), days(1), "days"), (hours(1), hours(1), "h"), (minutes(1), minutes(1), "min")]
    {
        if age >= shortest && age.as_nanos().is_multiple_of(unit.as_nanos()) {
            return format!("{} {name}", age.as_nanos() / unit.as_nanos());
        }
    }
    format!("{} s", age.as_secs_f64())
}

/// The node's settings from which retentions are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionSettings {
    /// The TTL of seats and presence.
    pub lease_ttl: Duration,
    /// The longest window of the notification valve.
    pub rate_window: Duration,
    /// The interval between two reads of the activation pointer.
    pub reconcile_interval: Duration,
}

impl Default for RetentionSettings {
    fn default() -> RetentionSettings {
        let seconds = Duration::from_secs;
        RetentionSettings { lease_ttl: seconds(45), rate_window: seconds(1), reconcile_interval: seconds(15) }
    }
}

/// This lease TTL, and defaults for the rest.
impl From<Duration> for RetentionSettings {
    fn from(lease_ttl: Duration) -> RetentionSettings {
        RetentionSettings { lease_ttl, ..RetentionSettings::default() }
    }
}

impl BucketAge {
    /// The age that a bucket is created with.
    pub fn of(&self, retention: &RetentionSettings) -> Option<Duration> {
        match *self {
            BucketAge::LeaseTtl => Some(retention.lease_ttl),
            BucketAge::RateWindows(windows) => Some(retention.rate_window.saturating_mul(windows)),
            BucketAge::ReconcileIntervals(intervals) => Some(retention.reconcile_interval.saturating_mul(intervals)),
            BucketAge::Fixed(age) | BucketAge::AtLeast(age) => Some(age),
            BucketAge::None => None,
        }
    }
}

/// What removes a record from a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovedBy {
    /// Only the bucket's age.
    Age,
    /// These operations, before the age if there is one.
    Operations(&'static str),
    /// Nothing: a record stays as long as the deployment.
    Nothing,
}

/// The safe default when a slot's answer is unknown, and its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnUnknown {
    /// Treat it as "no": the action does not happen.
    Closed(&'static str),
    /// Treat it as "no record": the action happens.
    Open(&'static str),
    /// Keep the last known answer.
    Holds(&'static str),
    /// No safe default: the caller also returns unknown, and retries. Only a cut-off leader gives a shorter list, for up to 20 s.
    Unknown(&'static str),
}

const fn minutes(n: u64) -> Duration {
    Duration::from_secs(60 * n)
}

const fn hours(n: u64) -> Duration {
    minutes(60 * n)
}

/// This many days.
pub const fn days(n: u64) -> Duration {
    hours(24 * n)
}

/// Makes the constants and the table of the rows.
macro_rules! table {
    ($($slot:ident: $about:literal { $($field:ident: $value:expr,)* })*) => {
        $(
            #[doc = concat!($about, ".")]
            pub const $slot: Slot = Slot { about: $about, $($field: $value,)* };
        )*

        /// Every slot.
        pub const SLOTS: [&Slot; [$($slot.name),*].len()] = [$(&$slot),*];
    };
}

table! {
    LEASES: "Which node runs which seat, and which nodes are alive" {
        name: "leases",
        age: BucketAge::LeaseTtl,
        because: "the expiry ends a lease, and each renewal starts the age again",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Holds("a holder keeps its lease until its own deadline; a claim is not held"),
    }
    DUTIES: "Every other lease: locks, singleton duties, and the members and shards of groups" {
        name: "duties",
        age: BucketAge::AtLeast(DUTY_TTL_MAX),
        because: "each record ends at its own deadline; a shorter age would delete a live lease",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Holds("as for a seat; a duty with an unknown claim does not run this time"),
    }
    EPOCHS: "The two bases of the fencing tokens, and the seats that each node held last" {
        name: "epochs",
        age: BucketAge::None,
        because: "a base that restarts does not fence; the placer purges hints that place no seat",
        removed_by: RemovedBy::Nothing,
        on_unknown: OnUnknown::Closed("the engine hands out no token under an unconfirmed base, and the claim is not held"),
    }
    CONFIG: "Which revision of the company is current: the pointer, whose revision is the fence, and the body. Since when each schedule is unchanged" {
        name: "config",
        age: BucketAge::None,
        because: "the pointer fences too, and a revision is current until the next activation",
        removed_by: RemovedBy::Operations("each activation removes older bodies"),
        on_unknown: OnUnknown::Unknown("a node keeps its applied revision, and reads again at the next interval"),
    }
    STATUS: "What each node has applied, and when it last reported" {
        name: "status",
        age: BucketAge::ReconcileIntervals(4),
        because: "a node that stops reporting disappears",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Unknown("the caller knows nothing about any node"),
    }
    LEDGER: "Which triggers were worked already, and the outcome of each delivery" {
        name: "ledger",
        age: BucketAge::Fixed(days(7)),
        because: "it is longer than any redelivery and any catch-up of the scheduler",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Open("the work runs, perhaps a second time; a node first waits 20 s, and calls no tool"),
    }
    CLAIMS: "Which deliveries were seen" {
        name: "claims",
        age: BucketAge::Fixed(minutes(30)),
        because: "each record ends at its own deadline; the age is the longest that a claim may ask for",
        removed_by: RemovedBy::Operations("an attempt that releases its claim"),
        on_unknown: OnUnknown::Open("the node handles the delivery, because it would not come again"),
    }
    RATE: "The notification valve: what each window has let through" {
        name: "rate",
        age: BucketAge::RateWindows(3),
        because: "a window must be counted to its end",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Closed("the notification is refused, and comes later"),
    }
    COOLDOWNS: "Which credentials cool down, and until when" {
        name: "cooldowns",
        age: BucketAge::Fixed(hours(24)),
        because: "each record has its own end; the age is the longest cooldown",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Holds("known cooldowns stay in force"),
    }
    BUDGETS: "What the company and each budget of a program spent in the current calendar windows, and when a call was last refused" {
        name: "budgets",
        age: BucketAge::Fixed(days(32)),
        because: "the longest window is a month of 31 days and one hour",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Closed("the round stops as in an outage; the budget does not count as spent"),
    }
    CHANNELS: "Who asks whom, and whether the ask is open" {
        name: "channels",
        age: BucketAge::None,
        because: "an age cannot tell an open one from a closed one",
        removed_by: RemovedBy::Operations("the maintenance duty removes old closed channels"),
        on_unknown: OnUnknown::Closed("no message goes through; the ask stays open"),
    }
    FIRES: "Which scheduled dispatches were claimed" {
        name: "fires",
        age: BucketAge::Fixed(days(7)),
        because: "it is longer than any catch-up of the scheduler, which would fire again",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Closed("the dispatch does not run"),
    }
    REBASES: "The time of late work, the same for every attempt" {
        name: "rebases",
        age: BucketAge::Fixed(days(30)),
        because: "an attempt may take over a time for that long",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Unknown("the attempt ends; a new time would write everything twice"),
    }
    SANDBOX_RUNS: "Every detached coding run: its box, its owner, whether it is charged" {
        name: "sandbox_runs",
        age: BucketAge::None,
        because: "a run may wait for days, and only its record names the box to pay for",
        removed_by: RemovedBy::Operations("the node that settles the run, after its box is gone"),
        on_unknown: OnUnknown::Unknown("no run counts as gone, and none starts"),
    }
    SECRETS: "The company's credentials, sealed" {
        name: "secrets",
        age: BucketAge::None,
        because: "an expired credential would cause an outage",
        removed_by: RemovedBy::Operations("an operator's unset"),
        on_unknown: OnUnknown::Unknown("no node starts a company with a part of its secrets"),
    }
    INTEGRATIONS: "The last reconcile result of each integration" {
        name: "integrations",
        age: BucketAge::None,
        because: "a result is valid until the next one",
        removed_by: RemovedBy::Operations("the reconcile loop, after the integration left the company; a program removes its own records"),
        on_unknown: OnUnknown::Unknown("the reconcile does not start; it would set up integrations twice"),
    }
    MAILBOXES: "Which mailboxes may exist, and since when a seat is missing" {
        name: "mailboxes",
        age: BucketAge::None,
        because: "an age cannot tell a seat that left from a present one",
        removed_by: RemovedBy::Operations("the maintenance duty, once the mailbox is retired"),
        on_unknown: OnUnknown::Unknown("no mailbox is created, and none is retired"),
    }
    FOLLOWS: "Which chat threads a seat follows" {
        name: "follows",
        age: BucketAge::Fixed(days(90)),
        because: "every message writes it again, so it ends with its conversation",
        removed_by: RemovedBy::Operations("an unfollow"),
        on_unknown: OnUnknown::Closed("the seat does not wake until the next mention"),
    }
    CUSTODY: "Which data node keeps a batch of events" {
        name: "custody",
        age: BucketAge::Fixed(days(32)),
        because: "a node that wrote a batch may ask at its next boot",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Holds("a node that wrote the batch keeps its copy, and asks again"),
    }
    OBJECTS: "Which store the company's files are in, and what the collector found last. The fleet's keys, wrapped" {
        name: "objects",
        age: BucketAge::None,
        because: "without the record, the next node could choose another store and split the files",
        removed_by: RemovedBy::Operations("an operator who moves the files, with no node running"),
        on_unknown: OnUnknown::Closed("the node does not boot"),
    }
    POSITIONS: "What the state log may delete, and the paused seats" {
        name: "positions",
        age: BucketAge::None,
        because: "an expired position would delete data that a node needs; an expired pause would resume a seat",
        removed_by: RemovedBy::Operations("a resume, a release of a hold, or the end of an operation; nodes' positions stay"),
        on_unknown: OnUnknown::Holds("nothing is trimmed, and the seat counts as paused"),
    }
    INBOX: "Which deliveries wait or failed too often, which webhooks are not verified yet, and the journals of turns" {
        name: "inbox",
        age: BucketAge::None,
        because: "a delivery waits until its seat has handled it",
        removed_by: RemovedBy::Operations("the seat's holder, after the turn; a replay, a drop or its retention removes a dead letter"),
        on_unknown: OnUnknown::Unknown("no turn starts; a sender repeats the same id"),
    }
    HISTORIES: "What was said last in the turns of each seat" {
        name: "histories",
        age: BucketAge::Fixed(days(90)),
        because: "every turn writes it again, so it ends with its conversation",
        removed_by: RemovedBy::Operations("an erasure, or the limit of conversations"),
        on_unknown: OnUnknown::Unknown("the turn waits; without it, the agent would repeat itself"),
    }
    CHANGES: "What changed in the fleet lately, and which seats ended the processes that worked them" {
        name: "changes",
        age: BucketAge::Fixed(days(7)),
        because: "an operator looks back over a week; each node writes one record, which its limits bound",
        removed_by: RemovedBy::Age,
        on_unknown: OnUnknown::Open("a seat starts, although it may have ended other nodes"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The retentions in seconds, as documented elsewhere. A change here affects every fleet.
    #[test]
    fn every_slot_remembers_as_long_as_it_has_to() {
        let retention = RetentionSettings {
            lease_ttl: Duration::from_secs(45),
            rate_window: Duration::from_secs(1),
            reconcile_interval: Duration::from_secs(15),
        };
        let (hour, day) = (3_600, 86_400);
        let want = [
            ("leases", Some(45)),
            ("duties", Some(3 * hour)),
            ("epochs", None),
            ("config", None),
            ("status", Some(60)),
            ("ledger", Some(7 * day)),
            ("claims", Some(1_800)),
            ("rate", Some(3)),
            ("cooldowns", Some(day)),
            ("budgets", Some(32 * day)),
            ("channels", None),
            ("fires", Some(7 * day)),
            ("rebases", Some(30 * day)),
            ("sandbox_runs", None),
            ("secrets", None),
            ("integrations", None),
            ("mailboxes", None),
            ("follows", Some(90 * day)),
            ("custody", Some(32 * day)),
            ("objects", None),
            ("positions", None),
            ("inbox", None),
            ("histories", Some(90 * day)),
            ("changes", Some(7 * day)),
        ];
        let found = SLOTS.map(|slot| (slot.name, slot.age.of(&retention).map(|age| age.as_secs())));
        assert_eq!(found, want);
        let raised: Vec<&str> =
            SLOTS.iter().filter(|s| matches!(s.age, BucketAge::AtLeast(_))).map(|s| s.name).collect();
        assert_eq!(raised, ["duties"], "any other age is what the first node asked for");
        let swept: Vec<&str> = SLOTS.iter().filter(|slot| slot.is_swept()).map(|slot| slot.name).collect();
        let ageless = want.iter().filter(|(name, age)| age.is_none() && *name != "epochs").map(|(name, _)| *name);
        assert_eq!(swept, ageless.collect::<Vec<_>>());
    }

    #[test]
    fn what_is_swept_follows_from_the_table() {
        for slot in SLOTS {
            let aged = slot.age != BucketAge::None;
            assert!(
                aged || slot.removed_by != RemovedBy::Age,
                "{}: an age that is not there removes nothing",
                slot.name
            );
            assert!(!(aged && slot.is_swept()), "{}: the age takes its markers", slot.name);
        }
        assert!(!EPOCHS.is_swept(), "a base is never removed");
        assert!(POSITIONS.is_swept(), "a pause is");
        let removed_by = |removed_by| Slot { name: "local", removed_by, ..SECRETS };
        assert!(removed_by(RemovedBy::Operations("anybody")).is_swept());
        assert!(!removed_by(RemovedBy::Nothing).is_swept());
        assert!(!Slot { age: BucketAge::LeaseTtl, ..removed_by(RemovedBy::Operations("anybody")) }.is_swept());
    }

    #[test]
    fn a_row_says_everything_once() {
        for (row, slot) in SLOTS.iter().enumerate() {
            let (OnUnknown::Closed(then) | OnUnknown::Open(then) | OnUnknown::Holds(then) | OnUnknown::Unknown(then)) =
                slot.on_unknown;
            for text in [slot.about, slot.because, then] {
                assert!(!text.is_empty() && !text.ends_with('.') && !text.contains('|'), "{}: {text:?}", slot.name);
            }
            assert!(SLOTS[..row].iter().all(|other| other.name != slot.name), "{} is there twice", slot.name);
        }
    }

    #[test]
    fn an_age_that_no_broker_keeps_names_its_slot() {
        let seconds = Duration::from_secs;
        for slot in SLOTS {
            assert_eq!(
                slot.asks_for(&RetentionSettings::default()),
                Ok(slot.age.of(&RetentionSettings::default())),
                "{}",
                slot.name
            );
        }
        let asked = |slot: &Slot, retention| slot.asks_for(&retention).map_err(|error| error.to_string());
        let window = |rate_window| RetentionSettings { rate_window, ..RetentionSettings::default() };
        assert_eq!(asked(&RATE, window(Duration::from_micros(33_334))), Ok(Some(Duration::from_micros(100_002))));
        assert_eq!(
            asked(&RATE, window(Duration::from_millis(33))).unwrap_err(),
            "invalid retention \"99ms for slot rate, 3 rate windows\": the broker keeps records for at least 100ms"
        );
        let intervals = RetentionSettings { reconcile_interval: Duration::ZERO, ..RetentionSettings::default() };
        assert!(asked(&STATUS, intervals).unwrap_err().contains("\"0ns for slot status, 4 reconcile intervals\""));
        assert_eq!(asked(&LEASES, RetentionSettings::from(AGE_MAX)), Ok(Some(AGE_MAX)));
        let longer = asked(&LEASES, RetentionSettings::from(AGE_MAX + Duration::from_nanos(1))).unwrap_err();
        assert!(longer.contains("slot leases, the lease TTL") && longer.contains("at most 106751 days"), "{longer}");
        assert!(asked(&RATE, window(Duration::MAX)).is_err(), "three of those are no less");
        assert_eq!(
            asked(&LEDGER, RetentionSettings::from(seconds(0))),
            Ok(Some(days(7))),
            "what is fixed depends on nothing"
        );
    }

    #[test]
    fn every_difference_is_told_by_what_it_does() {
        let (short, long) = (Some(minutes(1)), Some(hours(1)));
        for slot in SLOTS {
            assert_eq!(slot.judge(short, short), AgeDifference::Nothing);
            assert_eq!(slot.judge(None, None), AgeDifference::Nothing);
            assert_eq!(slot.judge(long, short), AgeDifference::Retention);
            assert_eq!(slot.judge(short, long), AgeDifference::Retention);
            assert_eq!(slot.judge(None, short), AgeDifference::Forgets(minutes(1)));
            let endless = if slot.name == "leases" { AgeDifference::Endless } else { AgeDifference::Retention };
            assert_eq!(slot.judge(short, None), endless, "{}", slot.name);
        }
    }

    #[test]
    fn an_age_is_told_in_its_largest_unit() {
        let told = |age: Duration| BucketAge::Fixed(age).to_string();
        assert_eq!([told(days(7)), told(hours(24)), told(minutes(30))], ["7 days", "24 h", "30 min"]);
        assert_eq!([told(minutes(90)), told(Duration::from_millis(1500))], ["90 min", "1.5 s"]);
        assert_eq!(DUTIES.age.to_string(), "3 h, or the bucket's longer age");
    }
}
