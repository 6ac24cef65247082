//! Chooses the member that leads the buckets, from disk times, round trips and clocks.
//!
//! `docs/internals/cluster.md` has the rules. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Below this broadcast subject, each member answers with its [`Timings`].
pub const SUBJECT: &str = "fitness";

/// A member is slow if a write would take this many times as long as on the best one, and the margin longer.
const FACTOR: u32 = 3;
const MARGIN: Duration = Duration::from_millis(50);
/// The margin for a member that answers late. It is wider, because a node that is only busy does so too.
const STALL_MARGIN: Duration = Duration::from_millis(200);

/// What one member has measured lately.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Timings {
    /// The fastest synced write of its broker. `None` is unknown.
    pub disk: Option<Duration>,
    /// How much longer its slower writes took. On a busy machine they vary widely.
    pub jitter: Duration,
    /// Whether its last write was acknowledged in time.
    pub writes: bool,
    /// To each other member that answers.
    pub round_trips: BTreeMap<String, Duration>,
    /// How long each of them takes for a question at a random time.
    pub first_replies: BTreeMap<String, Duration>,
    /// Whether it has not seen its replicas reach those of the others.
    pub is_behind: bool,
    /// Whether it suspects its own broker, and stops it if the others can spare it.
    pub is_suspect: bool,
}

/// Why a member should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handicap {
    /// Its clock is wrong.
    Clock,
    /// A synced write takes this long.
    Disk(Duration),
    /// A round trip to a majority takes this long.
    Distance(Duration),
    /// It answers the others this much later than its distance explains. Its host runs it only now and then.
    Stall(Duration),
    /// It suspects its own broker, and may be waiting until the others can spare it.
    Suspect,
}

/// The members as one of them sees them.
#[derive(Clone, Debug, Default)]
pub struct Candidates {
    /// All members.
    pub members: BTreeSet<String>,
    /// Those that answer.
    pub timings: BTreeMap<String, Timings>,
    /// Those whose clock is wrong.
    pub wrong_clocks: BTreeSet<String>,
}

/// Who should lead, and who should not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The member for all buckets. `None` if none is fit.
    pub leader: Option<String>,
    /// The members that should hand their buckets over.
    pub unfit: BTreeMap<String, Handicap>,
}

impl Candidates {
    /// Keeps the `incumbent` unless it is unfit. Its successor is chosen by name, so that all members agree despite noise.
    pub fn choose(&self, incumbent: Option<&str>) -> Choice {
        let cost = |member: &str| {
            let timings = self.timings.get(member)?;
            Some(timings.disk? + timings.jitter + self.distance(member)? + self.stall(member).unwrap_or_default())
        };
        let best = self.members.difference(&self.wrong_clocks).filter_map(|member| cost(member)).min();
        let handicap = |member: &String| {
            if self.wrong_clocks.contains(member) {
                return Some(Handicap::Clock);
            }
            let limit = best? * FACTOR;
            if let Some(stall) = self.stall(member).filter(|stall| *stall > limit + STALL_MARGIN) {
                return Some(Handicap::Stall(stall));
            }
            let disk = self.timings.get(member)?.disk?;
            let distance = self.distance(member).unwrap_or_default();
            let cause = if disk >= distance { Handicap::Disk(disk) } else { Handicap::Distance(distance) };
            (disk + distance > limit + MARGIN).then_some(cause)
        };
        let suspicion = |member: &String| self.timings.get(member)?.is_suspect.then_some(Handicap::Suspect);
        let unfit: BTreeMap<_, _> = self
            .members
            .iter()
            .filter_map(|member| Some((member.clone(), handicap(member).or_else(|| suspicion(member))?)))
            .collect();
        // A successor near the limit would soon lose the buckets again.
        let is_near_best =
            |member: &str| cost(member).zip(best).is_some_and(|(own, best)| own <= best * 2 + MARGIN / 2);
        let rank = |member: &&String| {
            (Some(member.as_str()) != incumbent, !is_near_best(member), !self.timings.contains_key(*member))
        };
        let leader = self.members.iter().filter(|member| !unfit.contains_key(*member)).min_by_key(rank).cloned();
        Choice { leader, unfit }
    }

    /// Whether the other members have a linked majority whose disks work.
    pub fn can_spare(&self, member: &str) -> bool {
        let writing = self.timings.iter().filter(|(name, timings)| *name != member && timings.writes);
        let writing = writing.map(|(name, _)| name.clone()).collect();
        crate::cluster::may_fail(self.members.len(), &writing, |a, b| self.round_trip(a, b).is_some()).is_some()
    }

    /// The round trip to the farthest member of its nearest majority.
    fn distance(&self, member: &str) -> Option<Duration> {
        self.for_majority(|other| self.round_trip(member, other))
    }

    /// How long a majority waits for the member beyond the round trip. A starved member cannot measure that, because it
    /// measures only while it runs.
    fn stall(&self, member: &str) -> Option<Duration> {
        self.for_majority(|other| {
            let first_reply = self.timings.get(other)?.first_replies.get(member)?;
            Some(first_reply.saturating_sub(self.round_trip(member, other)?))
        })
    }

    /// The longest of these times among the quickest members that complete a majority with one more.
    fn for_majority(&self, time_of: impl Fn(&str) -> Option<Duration>) -> Option<Duration> {
        let mut times = Vec::from_iter(self.members.iter().filter_map(|other| time_of(other)));
        times.sort_unstable();
        times.get((self.members.len() / 2).checked_sub(1)?).copied()
    }

    /// A busy node answers late, so the faster direction counts.
    fn round_trip(&self, a: &str, b: &str) -> Option<Duration> {
        [(a, b), (b, a)].into_iter().filter_map(|(from, to)| self.timings.get(from)?.round_trips.get(to)).min().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members with these disk times and delays of their links, in milliseconds.
    fn candidates(all: &[(u64, u64)]) -> Candidates {
        let named = || (1..).map(|number| format!("n{number}")).zip(all);
        let timings = named().map(|(name, (disk, delay))| {
            let others = named().filter(|(other, _)| *other != name);
            let round_trips = others.map(|(other, (_, its))| (other, Duration::from_millis(*delay.max(its)))).collect();
            (
                name,
                Timings {
                    disk: Some(Duration::from_millis(*disk)),
                    writes: *disk < 3000,
                    round_trips,
                    ..Timings::default()
                },
            )
        });
        Candidates {
            members: named().map(|(name, _)| name).collect(),
            timings: timings.collect(),
            ..Default::default()
        }
    }

    #[test]
    fn choice_replaces_only_a_leader_that_is_much_slower_than_another_member() {
        let ms = Duration::from_millis;
        for (all, leader, handicap) in [
            (&[(40, 0), (1, 0), (1, 0)][..], "n1", None),
            (&[(500, 0), (400, 0), (300, 0)], "n1", None),
            (&[(1, 100), (1, 100), (1, 100)], "n1", None),
            (&[(500, 0), (2, 0), (1, 0)], "n2", Some(Handicap::Disk(ms(500)))),
            (&[(500, 0), (45, 0), (1, 0)], "n3", Some(Handicap::Disk(ms(500)))),
            (&[(1, 100), (1, 100), (1, 2), (1, 2), (1, 2)], "n3", Some(Handicap::Distance(ms(100)))),
        ] {
            let choice = candidates(all).choose(Some("n1"));
            assert_eq!(
                (choice.leader.as_deref(), choice.unfit.get("n1").copied()),
                (Some(leader), handicap),
                "{all:?}"
            );
            assert_eq!(candidates(all).choose(Some(leader)), choice, "the successor stays");
        }
    }

    #[test]
    fn wrong_clock_is_worse_than_a_slow_disk_and_silence_is_no_handicap() {
        let mut all = candidates(&[(1, 0), (500, 0), (500, 0)]);
        all.wrong_clocks.insert("n1".to_owned());
        all.timings.remove("n2");
        assert_eq!(["n1", "n2"].map(|leader| all.choose(Some(leader)).leader.unwrap()), ["n3", "n2"]);
    }

    #[test]
    fn leader_stays_while_the_times_of_the_others_vary_as_much() {
        let mut all = candidates(&[(130, 0), (5, 0), (5, 0)]);
        all.timings.values_mut().for_each(|timings| timings.jitter = Duration::from_millis(40));
        assert!(all.choose(Some("n1")).unfit.is_empty());
    }

    #[test]
    fn starved_leader_is_judged_by_the_others_and_cannot_accuse_them() {
        let ms = Duration::from_millis;
        let choice = |waits: &[(&str, &str, u64)]| {
            let mut all = candidates(&[(1, 0), (1, 0), (1, 0)]);
            for (by, of, wait) in waits {
                all.timings.get_mut(*by).unwrap().first_replies.insert((*of).to_owned(), ms(*wait));
            }
            all.choose(Some("n1"))
        };
        let starved = choice(&[("n2", "n1", 450), ("n3", "n1", 600), ("n1", "n2", 900), ("n3", "n2", 0)]);
        assert_eq!(starved.leader.as_deref(), Some("n2"));
        assert_eq!(starved.unfit, [("n1".to_owned(), Handicap::Stall(ms(450)))].into());
        assert!(choice(&[("n2", "n1", 150), ("n3", "n1", 150)]).unfit.is_empty(), "a busy node stays");
    }

    #[test]
    fn suspect_that_cannot_be_spared_does_not_lead() {
        let mut all = candidates(&[(1, 0), (1, 0), (1, 0)]);
        all.timings.remove("n2");
        all.timings.get_mut("n1").unwrap().is_suspect = true;
        assert_eq!(all.choose(Some("n1")).leader.as_deref(), Some("n3"));
    }

    #[test]
    fn hung_member_is_spared_only_by_a_majority_that_writes() {
        assert!(candidates(&[(3000, 0), (1, 0), (1, 0)]).can_spare("n1"));
        assert!(!candidates(&[(3000, 0), (3000, 0), (1, 0)]).can_spare("n1"));
    }
}
