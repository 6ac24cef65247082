//! The faults of a run: a pure function of the seed, the duration, the number of members and the chosen kinds.
//!
//! Faults come in episodes. The faults of one episode overlap, and the fleet becomes whole between two. Tests: `tests/schedule.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use engine::env::Env;
use serde::{Deserialize, Serialize};
use testbed::disk::{DAMAGES, Damage, Files};

use crate::support::duration;

/// The probes must name a fault that lasts this long.
pub(super) const MINUTE: Duration = Duration::from_secs(60);
/// The load before the first episode.
const WARM_UP: Duration = Duration::from_secs(5);
/// The planned time for the recovery from an episode.
const RECOVERY: Duration = Duration::from_secs(15);
/// The planned time for a replacement, a restore or an upgrade.
const PROCEDURE: Duration = Duration::from_secs(25);
/// A long fault lasts between these times.
const LONG: (Duration, Duration) = (Duration::from_secs(63), Duration::from_secs(70));
/// A short fault lasts between these times: shorter and longer than an election and a lease.
const SHORT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(25));
/// A fault of a leader outlasts its election.
const ELECTION: Duration = Duration::from_secs(10);
/// How long the others may take to serve without a sick member.
pub(super) const GRACE: Duration = Duration::from_secs(35);
/// A crash loop outlasts the leases of its first processes.
const CRASH_LOOP: Duration = Duration::from_secs(40);
/// One long fault is due in this time.
const LONG_EVERY: Duration = Duration::from_secs(200);
/// A fault may begin this long after the first one of its episode has ended, and so hit the recovery.
const LATE: Duration = Duration::from_secs(4);
/// By then a broker has written its first Raft snapshots, which a power cut may leave ahead of its blocks.
const AFTER_A_SNAPSHOT: (Duration, Duration) = (Duration::from_secs(125), Duration::from_secs(170));

/// The buckets that lose their leader together. The first fault hits those whose loss the other buckets can hide.
const LED: [&[&str]; 4] = [&["ledger", "histories"], &["leases", "duties"], &["budgets"], &["inbox"]];

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(super) enum Kind {
    Kill,
    Freeze,
    Partition,
    Partial,
    Quorum,
    Disk,
    Restart,
    Replace,
    Backup,
    Restore,
    Activate,
    Leader,
    Clock,
    Damage,
    SlowDisk,
    HungDisk,
    SlowLink,
    Starved,
    PowerCut,
    CrashLoop,
    // `--previous` chooses it.
    #[value(skip)]
    Upgrade,
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Kind::Kill => "kill",
            Kind::Freeze => "freeze",
            Kind::Partition => "partition",
            Kind::Partial => "partial",
            Kind::Quorum => "quorum",
            Kind::Disk => "disk",
            Kind::Restart => "restart",
            Kind::Replace => "replace",
            Kind::Backup => "backup",
            Kind::Restore => "restore",
            Kind::Activate => "activate",
            Kind::Leader => "leader",
            Kind::Clock => "clock",
            Kind::Damage => "damage",
            Kind::SlowDisk => "slow_disk",
            Kind::HungDisk => "hung_disk",
            Kind::SlowLink => "slow_link",
            Kind::Starved => "starved",
            Kind::PowerCut => "power_cut",
            Kind::CrashLoop => "crash_loop",
            Kind::Upgrade => "upgrade",
        }
    }

    /// Whether it lasts until the run ends it, so that the probes can name it.
    pub(super) fn lasts(self) -> bool {
        matches!(
            self,
            Kind::Kill | Kind::Freeze | Kind::Partition | Kind::Partial | Kind::Quorum | Kind::Disk | Kind::Clock
        ) || self.slows()
    }

    /// Whether it slows a member down.
    pub(super) fn slows(self) -> bool {
        matches!(self, Kind::SlowDisk | Kind::HungDisk | Kind::SlowLink | Kind::Starved)
    }

    /// Whether `--sick` chooses it.
    pub(super) fn is_sickness(self) -> bool {
        self == Kind::Damage || self.slows()
    }

    /// Whether it only sends requests to the fleet.
    pub(super) fn is_request(self) -> bool {
        matches!(self, Kind::Backup | Kind::Activate)
    }

    /// Whether it is a procedure that needs a whole fleet.
    fn is_procedure(self) -> bool {
        matches!(self, Kind::Replace | Kind::Restore | Kind::Upgrade)
    }

    /// Whether `other` may come in an episode that begins with this kind.
    fn admits(self, other: Kind) -> bool {
        match self {
            Kind::Restore | Kind::CrashLoop => false,
            Kind::Upgrade => other == Kind::Activate,
            // The data of the other members is never at risk meanwhile.
            Kind::Replace => other.is_request(),
            // The other members must serve meanwhile.
            _ if self.is_sickness() => other.is_request(),
            _ => !other.is_procedure() && !other.is_sickness() && !matches!(other, Kind::PowerCut | Kind::CrashLoop),
        }
    }
}

/// What a fault hits, and how.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Way {
    /// The node's process. A kill also ends its broker.
    Node,
    /// The broker's process.
    Broker,
    /// Both processes.
    Host,
    /// The links hold all data.
    Silent,
    /// The links close their connections.
    Closed,
    /// The node stops in order.
    Drained,
    /// Requests to the API.
    Api,
    /// The node's wall clock is a year ahead.
    Ahead,
    /// It is a year behind.
    Behind,
}

/// A planned fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Fault {
    pub(super) kind: Kind,
    pub(super) way: Way,
    /// The members by their place. A new member takes the place of the one that it replaces.
    pub(super) members: Vec<usize>,
    /// The buckets that its member leads, and no others. Only a fault of the kind `leader` has some.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub(super) buckets: &'static [&'static str],
    /// What a fault of the kind `damage` does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) damage: Option<(Files, Damage)>,
    /// From the start of its episode.
    #[serde(serialize_with = "duration::serialize")]
    pub(super) after: Duration,
    #[serde(serialize_with = "duration::serialize")]
    pub(super) length: Duration,
}

impl Fault {
    /// The members whose processes it hits.
    pub(super) fn processes(&self) -> &[usize] {
        if matches!(self.way, Way::Silent | Way::Closed | Way::Api | Way::Ahead | Way::Behind) {
            &[]
        } else {
            &self.members
        }
    }
}

/// Faults that overlap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Episode {
    /// From the start of the load. It begins later if the fleet is not whole by then.
    #[serde(serialize_with = "duration::serialize")]
    pub(super) at: Duration,
    pub(super) faults: Vec<Fault>,
}

impl Episode {
    /// The planned start of the next episode.
    pub(super) fn end(&self) -> Duration {
        self.at + self.faults.iter().map(|fault| fault.after + fault.length).max().unwrap_or_default() + RECOVERY
    }
}

/// The episodes of a run. There is at least one. An upgrade comes first, so that every other fault meets the new build.
pub(super) fn plan(seed: u64, duration: Duration, members: usize, kinds: &[Kind]) -> Vec<Episode> {
    let mut draw = Draw { random: Env::seeded(seed), members, duration, drawn: BTreeMap::new() };
    let repeatable: Vec<Kind> = kinds.iter().copied().filter(|kind| *kind != Kind::Upgrade).collect();
    let mut episodes = Vec::<Episode>::new();
    let mut long = Vec::new();
    if kinds.contains(&Kind::Upgrade) {
        episodes.push(draw.episode(WARM_UP, Kind::Upgrade, false, &repeatable));
    }
    loop {
        let at = episodes.last().map_or(WARM_UP, Episode::end);
        let is_due = at >= LONG_EVERY * long.len() as u32 && at + LONG.1 + RECOVERY <= duration;
        // Each kind is long once before any is long again.
        let times = |kind: &Kind| long.iter().filter(|other| *other == kind).count();
        let lasting = || repeatable.iter().copied().filter(|kind| is_due && kind.lasts());
        let least = lasting().map(|kind| times(&kind)).min();
        let long_kind = draw.any(&lasting().filter(|kind| Some(times(kind)) == least).collect::<Vec<_>>());
        let Some(first) = long_kind.or_else(|| draw.rarest(&repeatable)) else { return episodes };
        let episode = draw.episode(at, first, long_kind.is_some(), &repeatable);
        if episode.end() > duration + RECOVERY && !episodes.is_empty() {
            return episodes;
        }
        long.extend(long_kind);
        episodes.push(episode);
    }
}

struct Draw {
    random: Env,
    members: usize,
    duration: Duration,
    /// How often each kind was drawn.
    drawn: BTreeMap<Kind, usize>,
}

impl Draw {
    fn any<T: Copy>(&self, of: &[T]) -> Option<T> {
        of.get(self.random.below(of.len() as u64) as usize).copied()
    }

    /// A time within these bounds, in tenths of a second.
    fn between(&self, (least, most): (Duration, Duration)) -> Duration {
        let tenths = most.saturating_sub(least).as_millis() as u64 / 100;
        least + Duration::from_millis(self.random.below(tenths + 1) * 100)
    }

    /// One of the kinds that were drawn least often.
    fn rarest(&self, kinds: &[Kind]) -> Option<Kind> {
        let least = kinds.iter().map(|kind| self.drawn.get(kind)).min()?;
        self.any(&kinds.iter().copied().filter(|kind| self.drawn.get(kind) == least).collect::<Vec<_>>())
    }

    /// One power cut at a random time. A third of them is followed by another, which hits the recovery.
    fn power_cuts(&mut self) -> Vec<Fault> {
        let mut after = self.between(if self.random.below(3) == 0 { AFTER_A_SNAPSHOT } else { SHORT });
        let mut cuts = Vec::new();
        for _ in 0..if self.random.below(3) == 0 { 2 } else { 1 } {
            let cut = self.fault(Kind::PowerCut, false, &[]).expect("no other fault takes a member");
            let next = after + cut.length + self.between((Duration::ZERO, RECOVERY));
            cuts.push(Fault { after, ..cut });
            after = next;
        }
        cuts
    }

    fn episode(&mut self, at: Duration, first: Kind, is_long: bool, kinds: &[Kind]) -> Episode {
        if first == Kind::PowerCut {
            return Episode { at, faults: self.power_cuts() };
        }
        let mut faults: Vec<Fault> = self.fault(first, is_long, &[]).into_iter().collect();
        let latest = faults.iter().map(|fault| fault.length).sum::<Duration>();
        let latest = if first.is_procedure() { latest / 2 } else { latest + LATE };
        // Some faults come alone, once every kind has come.
        let has_new = kinds.iter().any(|kind| !self.drawn.contains_key(kind));
        let more = if has_new || is_long { 1 + self.random.below(2) } else { self.random.below(3) };
        for _ in 0..more {
            let is_new = |kind: &Kind| faults.iter().all(|fault| fault.kind != *kind);
            let open: Vec<Kind> = kinds.iter().copied().filter(|kind| first.admits(*kind) && is_new(kind)).collect();
            let fault = self.rarest(&open).and_then(|kind| self.fault(kind, false, &faults));
            faults.extend(fault.map(|fault| Fault { after: self.between((Duration::ZERO, latest)), ..fault }));
        }
        Episode { at, faults }
    }

    /// A fault that hits no process which `others` hit. `None` if too few members are left.
    fn fault(&mut self, kind: Kind, is_long: bool, others: &[Fault]) -> Option<Fault> {
        let is_first = !self.drawn.contains_key(&kind);
        let (ways, count): (&[Way], usize) = match kind {
            // A node starts its broker again at once.
            Kind::Kill if is_long => (&[Way::Node], 1),
            Kind::Kill => (&[Way::Node, Way::Node, Way::Node, Way::Broker], 1),
            Kind::Freeze => (&[Way::Host, Way::Host, Way::Node, Way::Broker], 1),
            Kind::Partition => (&[Way::Silent, Way::Closed], 1),
            Kind::Partial => (&[Way::Silent, Way::Closed], 2),
            Kind::Quorum => (&[Way::Node, Way::Silent], self.members / 2 + 1),
            Kind::Disk | Kind::SlowDisk | Kind::HungDisk | Kind::SlowLink => (&[Way::Broker], 1),
            Kind::Starved => (&[Way::Host], 1),
            Kind::PowerCut => (&[Way::Host], self.members),
            Kind::Leader => (&[Way::Node, Way::Host, Way::Silent], 1),
            Kind::Clock if is_first => (&[Way::Ahead], 1),
            Kind::Clock => (&[Way::Ahead, Way::Behind], 1),
            Kind::Restart => (&[Way::Node, Way::Drained], self.members),
            Kind::Replace | Kind::Damage => (&[Way::Node], 1),
            Kind::Restore | Kind::Upgrade => (&[Way::Drained], self.members),
            Kind::Backup | Kind::Activate => (&[Way::Api], 0),
            Kind::CrashLoop => (&[Way::Node], 0),
        };
        let way = self.any(ways)?;
        let length = match (kind, way) {
            _ if is_long => self.between(LONG),
            (Kind::Kill, Way::Broker) | (_, Way::Api) => Duration::ZERO,
            (Kind::Restart, _) => SHORT.0,
            (Kind::Leader, _) => ELECTION,
            (Kind::CrashLoop, _) => CRASH_LOOP,
            _ if kind.is_sickness() => GRACE + LATE,
            _ if kind.is_procedure() => PROCEDURE,
            _ => self.between((SHORT.0, SHORT.1.min(self.duration / 4))),
        };
        let spares_process = matches!(way, Way::Silent | Way::Closed | Way::Ahead | Way::Behind);
        let is_free = |member: &usize| spares_process || others.iter().all(|other| !other.processes().contains(member));
        let mut free = (0..self.members).filter(is_free).collect::<Vec<_>>();
        let mut members = Vec::new();
        for _ in 0..count {
            let member = self.any(&free)?;
            free.retain(|other| *other != member);
            members.push(member);
        }
        *self.drawn.entry(kind).or_default() += 1;
        let buckets = match kind {
            Kind::Leader if is_first => LED[0],
            Kind::Leader => self.any(&LED)?,
            _ => &[],
        };
        let damage =
            (kind == Kind::Damage).then(|| if is_first { Some(DAMAGES[0]) } else { self.any(&DAMAGES) }).flatten();
        Some(Fault { kind, way, members, buckets, damage, after: Duration::ZERO, length })
    }
}
