//! Turns what the rounds find into faults. A finding counts once it has lasted, so that an election or a restart names none.
//!
//! Uses [`crewlet_state::observe::faults`]. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crewlet_state::observe::faults::Faults;
use engine::env::Instant;
use nodeproto::fault::Kind;

/// How long a missing reply must last.
pub(super) const BRIEFLY: Duration = Duration::from_secs(4);
/// How long a missing leader must last. An election takes up to 9 s.
pub(super) const AN_ELECTION: Duration = Duration::from_secs(15);
/// How long a replica may take to catch up.
pub(super) const A_CATCH_UP: Duration = Duration::from_secs(30);

/// The kinds that the rounds raise and clear.
const KINDS: [Kind; 10] = [
    Kind::BrokerDown,
    Kind::NoQuorum,
    Kind::MemberUnreachable,
    Kind::RouteMissing,
    Kind::ReplicaBehind,
    Kind::ReplicaDiffers,
    Kind::NodeSilent,
    Kind::Database,
    Kind::Overloaded,
    Kind::ClockOffset,
];

struct Finding {
    kind: Kind,
    subject: String,
    detail: String,
    /// How long it must last.
    after: Duration,
}

/// What one round found.
#[derive(Default)]
pub(super) struct Round {
    findings: Vec<Finding>,
    /// The kinds that the round could not check. Their faults stay as they are.
    unknown: BTreeSet<Kind>,
}

impl Round {
    pub(super) fn found(&mut self, kind: Kind, subject: &str, after: Duration, detail: impl Into<String>) {
        self.findings.push(Finding { kind, subject: subject.to_owned(), detail: detail.into(), after });
    }

    pub(super) fn unknown(&mut self, kinds: impl IntoIterator<Item = Kind>) {
        self.unknown.extend(kinds);
    }

    pub(super) fn has(&self, kind: &Kind) -> bool {
        self.findings.iter().any(|finding| finding.kind == *kind)
    }

    /// Drops the findings of a kind, because another fault explains them.
    pub(super) fn excuse(&mut self, kind: &Kind) {
        self.findings.retain(|finding| finding.kind != *kind);
        self.unknown.insert(kind.clone());
    }

    pub(super) fn and(mut self, other: Round) -> Round {
        self.findings.extend(other.findings);
        self.unknown.extend(other.unknown);
        self
    }
}

/// A silent member is one suspicion, whether the member or only its link is at fault.
fn key(kind: &Kind, subject: &str) -> (Kind, String) {
    (if *kind == Kind::RouteMissing { Kind::MemberUnreachable } else { kind.clone() }, subject.to_owned())
}

/// The findings that every round since their first has repeated.
#[derive(Default)]
pub(super) struct Suspects {
    since: BTreeMap<(Kind, String), Instant>,
    named: BTreeSet<(Kind, String)>,
}

impl Suspects {
    pub(super) fn judge(&mut self, round: Round, now: Instant, faults: &Faults) {
        let Round { findings, unknown } = round;
        let found: BTreeSet<_> = findings.iter().map(|finding| key(&finding.kind, &finding.subject)).collect();
        self.named.retain(|key| found.contains(key) || unknown.contains(&key.0));
        self.since.retain(|key, _| found.contains(key) || self.named.contains(key));
        let mut lasting: BTreeMap<(Kind, String), Finding> = BTreeMap::new();
        for finding in findings {
            let key = key(&finding.kind, &finding.subject);
            let since = *self.since.entry(key.clone()).or_insert(now);
            if now.since(since) >= finding.after || self.named.contains(&key) {
                self.named.insert(key.clone());
                lasting.entry(key).or_insert(finding);
            }
        }
        for kind in KINDS {
            let own = lasting.values().filter(|finding| finding.kind == kind);
            let own = own.map(|finding| (finding.subject.clone(), finding.detail.clone()));
            if unknown.contains(&kind) {
                own.for_each(|(subject, detail)| faults.raise(kind.clone(), subject, detail));
            } else {
                faults.set(kind.clone(), own);
            }
        }
    }

    pub(super) fn has_any(&self) -> bool {
        !self.since.is_empty()
    }

    pub(super) fn has_unconfirmed(&self) -> bool {
        self.since.len() > self.named.len()
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn finding_is_named_once_it_lasts_and_stays_while_it_is_unknown() {
        let env = Env::seeded(1);
        let (faults, mut suspects, began) = (Faults::new(env.clone()), Suspects::default(), env.now());
        let (away, cut) = (Kind::MemberUnreachable, Kind::RouteMissing);
        let mut named = |second: u64, found: Option<&Kind>, is_unknown: bool| {
            let mut round = Round::default();
            found.into_iter().for_each(|kind| round.found(kind.clone(), "n2", BRIEFLY, "no reply"));
            round.unknown([Kind::MemberUnreachable, Kind::RouteMissing].into_iter().filter(|_| is_unknown));
            suspects.judge(round, began + Duration::from_secs(second), &faults);
            faults.all().into_iter().map(|fault| fault.kind.name()).collect::<Vec<_>>().join(",")
        };
        assert_eq!(named(0, Some(&away), false), "");
        assert_eq!(named(2, None, false), "");
        assert_eq!(named(4, Some(&away), false), "", "it has begun again");
        assert_eq!(named(8, Some(&cut), false), "route_missing");
        assert_eq!(named(10, Some(&away), false), "member_unreachable");
        assert_eq!(named(12, None, true), "member_unreachable");
        assert_eq!(named(14, None, false), "");
    }
}
