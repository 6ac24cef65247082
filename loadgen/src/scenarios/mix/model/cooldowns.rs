//! The account of cooldowns: the latest reported end for each credential.

use std::collections::HashMap;

use engine::env::Instant;
use jiff::Timestamp;

use super::{Verdict, Violation, holds};

/// Reported cooldowns, by credential.
#[derive(Default)]
pub(crate) struct Cooldowns(HashMap<String, Instants>);

#[derive(Default)]
struct Instants {
    /// Every reported end.
    said: Vec<Timestamp>,
    /// The latest acknowledged end.
    acknowledged: Option<Timestamp>,
    /// When the first acknowledgement arrived.
    since: Option<Instant>,
}

impl Cooldowns {
    /// Records a report that is about to be sent. Returns the latest acknowledged end.
    pub(crate) fn saying(&mut self, credential: &str, until: Timestamp) -> Option<Timestamp> {
        let instants = self.0.entry(credential.to_owned()).or_default();
        instants.said.push(until);
        instants.acknowledged
    }

    /// Checks the answer to a report, which arrived at `now`. `until` is the answered end, `asked` the reported one, and `before`
    /// the latest end acknowledged at that time.
    pub(crate) fn told(
        &mut self,
        credential: &str,
        (before, asked): (Option<Timestamp>, Timestamp),
        until: Timestamp,
        now: Instant,
    ) -> Verdict {
        let instants = self.0.entry(credential.to_owned()).or_default();
        instants.acknowledged = instants.acknowledged.max(Some(until));
        instants.since.get_or_insert(now);
        holds(instants.said.contains(&until) && Some(until) >= before && until >= asked, Violation::Record)
    }

    /// Checks a read of the active cooldowns at `at`, sent at `began`. A stale replica may have an earlier end. A credential may
    /// therefore be missing once one of its ends has passed.
    pub(crate) fn read(&self, began: Instant, at: Timestamp, rows: &[(String, Timestamp)]) -> Verdict {
        for (credential, until) in rows {
            let said = self.0.get(credential).is_some_and(|instants| instants.said.contains(until));
            holds(said && *until > at, Violation::Record)?;
        }
        let due = |instants: &Instants| {
            instants.since.is_some_and(|since| since < began) && instants.said.iter().all(|until| *until > at)
        };
        let there = |credential: &String| rows.iter().any(|(listed, _)| listed == credential);
        holds(self.0.iter().all(|(credential, instants)| !due(instants) || there(credential)), Violation::ListingShort)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine::env::Env;

    use super::*;

    #[test]
    fn the_later_instant_stays_and_is_read() {
        let start = Env::seeded(1).now();
        let second = |second| Timestamp::from_second(second).unwrap();
        let (wrong, short) = (Err(Violation::Record), Err(Violation::ListingShort));
        let mut cooling = Cooldowns::default();
        assert_eq!(cooling.saying("a", second(100)), None);
        assert_eq!(cooling.told("a", (None, second(100)), second(100), start), Ok(()));
        let before = cooling.saying("a", second(90));
        assert_eq!(before, Some(second(100)));
        assert_eq!(cooling.told("a", (before, second(90)), second(90), start), wrong, "it went back");
        assert_eq!(cooling.told("a", (before, second(90)), second(100), start), Ok(()));
        let read = |at, rows: &[(&str, i64)]| {
            let rows: Vec<_> = rows.iter().map(|(key, until)| ((*key).to_owned(), second(*until))).collect();
            cooling.read(start + Duration::from_secs(1), second(at), &rows)
        };
        assert_eq!(read(50, &[("a", 100)]), Ok(()));
        assert_eq!(read(50, &[("a", 90)]), Ok(()), "from a member that is behind");
        assert_eq!(read(50, &[]), short);
        assert_eq!(read(95, &[]), Ok(()), "by an earlier instant it has lapsed");
        assert_eq!(read(50, &[("a", 101)]), wrong);
        assert_eq!(read(50, &[("a", 100), ("b", 100)]), wrong);
        assert_eq!(read(100, &[("a", 100)]), wrong, "it has lapsed");
    }
}
