//! The one place that lets a member stop its broker without a proof of damage.
//!
//! `docs/internals/cluster.md` has the rule. Uses [`nodeproto::fitness`]. Tests: in this file, and `engine/node/tests/node/faults`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Instant;
use nodeproto::fitness::{Candidates, Timings};
use parking_lot::Mutex;

/// How long a member shows a suspicion before it acts. Two members that begin together have then heard of each other.
const ANNOUNCED_FOR: Duration = Duration::from_secs(5);
/// How old the answers of the others may be.
const ANSWER_VALID_FOR: Duration = Duration::from_secs(6);
/// The same for a hung broker, which may carry no further answers.
const ANSWER_VALID_WHILE_HUNG_FOR: Duration = Duration::from_secs(20);

/// Why a member would stop its broker. Each can also be true of a sound one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspicion {
    /// A synced write has had no reply.
    HungDisk,
    /// A replica has fewer records than those of a majority.
    FewerRecords,
    /// The clock has been far ahead, so records may have expired early.
    ClockAhead,
}

/// What a member suspects of itself, and knows of the others. Clones share it.
#[derive(Clone)]
pub(super) struct Suspicions {
    node: String,
    known: Arc<Mutex<Known>>,
}

#[derive(Default)]
struct Known {
    since: BTreeMap<Suspicion, Instant>,
    is_current: bool,
    last_survey: Candidates,
    /// Each member's last answer, with its time.
    answers: BTreeMap<String, (Instant, Timings)>,
}

impl Suspicions {
    pub(super) fn new(node: &str) -> Suspicions {
        Suspicions { node: node.to_owned(), known: Arc::default() }
    }

    /// Begins, continues or ends a suspicion.
    pub(super) fn set(&self, suspicion: Suspicion, holds: bool, now: Instant) {
        let since = &mut self.known.lock().since;
        if holds {
            since.entry(suspicion).or_insert(now);
        } else {
            since.remove(&suspicion);
        }
    }

    pub(super) fn has(&self, suspicion: Suspicion) -> bool {
        self.known.lock().since.contains_key(&suspicion)
    }

    /// Notes whether this member's replicas have reached those of the others.
    pub(super) fn set_current(&self, is_current: bool) {
        self.known.lock().is_current = is_current;
    }

    /// Adds what the others need for their own decisions to an answer.
    pub(super) fn announce(&self, mut timings: Timings) -> Timings {
        let known = self.known.lock();
        timings.is_suspect = !known.since.is_empty();
        timings.is_behind = !known.is_current;
        timings
    }

    pub(super) fn hear(&self, survey: &Candidates, now: Instant) {
        let mut known = self.known.lock();
        known.answers.extend(survey.timings.iter().map(|(member, timings)| (member.clone(), (now, timings.clone()))));
        known.last_survey = survey.clone();
    }

    /// Whether the others have a current majority without this member, and none of them goes first.
    pub(super) fn may_stop(&self, suspicion: Suspicion, now: Instant) -> bool {
        let known = self.known.lock();
        let is_announced = known.since.get(&suspicion).is_some_and(|since| now.since(*since) >= ANNOUNCED_FOR);
        let goes_first = |(member, (_, timings)): (&String, &(Instant, Timings))| {
            // A suspect that has fallen silent has stopped its broker.
            timings.is_suspect && (*member < self.node || !known.last_survey.timings.contains_key(member))
        };
        let valid_for = if suspicion == Suspicion::HungDisk { ANSWER_VALID_WHILE_HUNG_FOR } else { ANSWER_VALID_FOR };
        let mut sound = Candidates::default();
        sound.members.clone_from(&known.last_survey.members);
        for (member, (at, timings)) in &known.answers {
            if now.since(*at) < valid_for && !timings.is_suspect && !timings.is_behind {
                sound.timings.insert(member.clone(), timings.clone());
            }
        }
        is_announced && !known.answers.iter().any(goes_first) && sound.can_spare(&self.node)
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    /// One letter for each member: `o` is sound, `s` suspect, `b` behind, `w` cannot write, and `-` does not answer.
    fn survey(states: &str) -> Candidates {
        let mut all = Candidates {
            members: (1..=states.len()).map(|number| format!("n{number}")).collect(),
            ..Candidates::default()
        };
        for (member, state) in all.members.iter().zip(states.chars()).filter(|(_, state)| *state != '-') {
            let timings = Timings {
                writes: state != 'w',
                is_suspect: state == 's',
                is_behind: state == 'b',
                round_trips: all.members.iter().map(|other| (other.clone(), Duration::ZERO)).collect(),
                ..Timings::default()
            };
            all.timings.insert(member.clone(), timings);
        }
        all
    }

    /// Whether n2 may stop at the last of these surveys, which are ten seconds apart.
    fn may_stop(suspicion: Suspicion, surveys: &[&str]) -> bool {
        let suspicions = Suspicions::new("n2");
        let mut now = Env::seeded(1).now();
        suspicions.set(suspicion, true, now);
        assert!(suspicions.announce(Timings::default()).is_suspect);
        suspicions.hear(&survey(surveys[0]), now);
        assert!(!suspicions.may_stop(suspicion, now), "the others have not heard of it yet");
        for states in surveys {
            now = now + Duration::from_secs(10);
            suspicions.hear(&survey(states), now);
        }
        suspicions.may_stop(suspicion, now)
    }

    #[tokio::test(start_paused = true)]
    async fn suspect_stops_only_beside_a_current_majority() {
        for suspicion in [Suspicion::HungDisk, Suspicion::FewerRecords, Suspicion::ClockAhead] {
            let answers = ["oso", "os-", "osb", "osw", "oss", "sss", "oso-o"].map(|all| may_stop(suspicion, &[all]));
            assert_eq!(answers, [true, false, false, false, false, false, true], "{suspicion:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_suspects_of_five_stop_one_at_a_time() {
        let may_stop = |surveys| may_stop(Suspicion::FewerRecords, surveys);
        assert!(may_stop(&["ossoo"]));
        assert!(!may_stop(&["ssooo"]));
        assert!(!may_stop(&["ossoo", "os-oo", "os-oo"]));
        assert!(may_stop(&["ssooo", "-sooo", "osooo"]));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_hung_broker_relies_on_earlier_answers() {
        assert!(may_stop(Suspicion::HungDisk, &["oso", "-s-"]));
        assert!(!may_stop(Suspicion::HungDisk, &["oso", "-s-", "-s-"]));
        assert!(!may_stop(Suspicion::FewerRecords, &["oso", "-s-"]));
    }
}
