//! The account of activations: epochs and times never decrease, and a body whose activation lost is never read.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use engine::slots::config::ActiveRevision;
use jiff::Timestamp;

use super::{Verdict, Violation, holds};

#[derive(Default)]
pub(crate) struct Activated {
    /// Sent bodies, by revision.
    sent: HashMap<String, HashSet<Bytes>>,
    /// Bodies whose activation was refused.
    lost: HashSet<Bytes>,
    /// Epochs that belong to a successful activation.
    won: HashSet<u64>,
    /// The revision and time of each known epoch.
    known: BTreeMap<u64, (String, Timestamp)>,
}

impl Activated {
    /// The newest epoch in any answer.
    pub(crate) fn newest(&self) -> u64 {
        self.known.last_key_value().map_or(0, |(epoch, _)| *epoch)
    }

    /// Records an activation that is about to be sent.
    pub(crate) fn sending(&mut self, revision: &str, body: &Bytes) {
        self.sent.entry(revision.to_owned()).or_default().insert(body.clone());
    }

    /// Checks a successful activation of `target`. `before` was the newest epoch when it was sent.
    pub(crate) fn activated(&mut self, before: u64, revision: &str, target: &ActiveRevision) -> Verdict {
        let fresh = target.epoch > before && self.won.insert(target.epoch);
        holds(fresh && target.revision == revision, Violation::Record)?;
        self.told(before, Some(target))
    }

    /// Checks a refused activation, which returned `target` as current.
    pub(crate) fn lost(&mut self, before: u64, body: &Bytes, target: &ActiveRevision) -> Verdict {
        self.lost.insert(body.clone());
        self.told(before, Some(target))
    }

    /// Checks a read of the pointer. `before` was the newest epoch when it was sent.
    pub(crate) fn told(&mut self, before: u64, target: Option<&ActiveRevision>) -> Verdict {
        let Some(ActiveRevision { revision, epoch, activated_at, .. }) = target else {
            return holds(before == 0, Violation::Record);
        };
        holds(*epoch >= before && self.sent.contains_key(revision), Violation::Record)?;
        let (known, at) = self.known.entry(*epoch).or_insert_with(|| (revision.clone(), *activated_at));
        holds(known == revision && at == activated_at, Violation::Record)?;
        let earlier = self.known.range(..epoch).next_back().is_none_or(|(_, (_, at))| at < activated_at);
        let later = self.known.range(epoch + 1..).next().is_none_or(|(_, (_, at))| at > activated_at);
        holds(earlier && later, Violation::Record)
    }

    pub(crate) fn body(&self, revision: &str, body: &Bytes) -> Verdict {
        let sent = self.sent.get(revision).is_some_and(|bodies| bodies.contains(body));
        holds(sent && !self.lost.contains(body), Violation::Record)
    }
}

#[cfg(test)]
mod tests {
    use coordproto::record::config::RevisionOrigin;

    use super::*;

    const VIOLATION: Verdict = Err(Violation::Record);

    fn target(revision: &str, epoch: u64, second: i64) -> ActiveRevision {
        let at = |second| Timestamp::from_second(second).unwrap();
        let origin = RevisionOrigin {
            author: "a".into(),
            author_kind: "operator".into(),
            source: "api".into(),
            created_at: at(0),
        };
        ActiveRevision { revision: revision.into(), epoch, origin, activated_at: at(second) }
    }

    /// Revision `r1` at epoch 3 and `r2` at epoch 5. The activation of the body `lost` was refused.
    fn two() -> Activated {
        let mut two = Activated::default();
        for (revision, body, epoch) in [("r1", "one", 3), ("r2", "two", 5)] {
            two.sending(revision, &Bytes::from(body));
            let before = two.newest();
            assert_eq!(two.activated(before, revision, &target(revision, epoch, epoch as i64)), Ok(()));
        }
        two.sending("r2", &Bytes::from("lost"));
        assert_eq!(two.lost(5, &Bytes::from("lost"), &target("r2", 5, 5)), Ok(()));
        two
    }

    #[test]
    fn an_epoch_never_goes_back_and_is_one_revision() {
        assert_eq!(two().told(5, Some(&target("r2", 5, 5))), Ok(()));
        assert_eq!(two().told(0, Some(&target("r1", 3, 3))), Ok(()), "asked before any was known");
        assert_eq!(two().told(5, Some(&target("r1", 3, 3))), VIOLATION, "it went back");
        assert_eq!(two().told(5, None), VIOLATION);
        assert_eq!(Activated::default().told(0, None), Ok(()));
        assert_eq!(two().told(5, Some(&target("r1", 5, 5))), VIOLATION, "an epoch of two revisions");
        assert_eq!(two().told(5, Some(&target("never", 7, 7))), VIOLATION);
        assert_eq!(two().told(5, Some(&target("r1", 7, 4))), VIOLATION, "an instant that went back");
    }

    #[test]
    fn an_epoch_is_given_once_and_grows() {
        assert_eq!(two().activated(5, "r1", &target("r1", 7, 7)), Ok(()));
        assert_eq!(two().activated(3, "r2", &target("r2", 5, 5)), VIOLATION, "it was given before");
        assert_eq!(two().activated(5, "r1", &target("r1", 4, 4)), VIOLATION);
        assert_eq!(two().activated(5, "r1", &target("r2", 7, 7)), VIOLATION, "somebody else's");
    }

    #[test]
    fn a_losers_body_is_never_read() {
        let read = |body: &'static str| two().body("r2", &Bytes::from(body));
        assert_eq!((read("two"), read("lost"), read("one")), (Ok(()), VIOLATION, VIOLATION));
    }
}
