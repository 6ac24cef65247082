//! The account of memberships: which records of each family a listing must contain.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use engine::env::Instant;

use super::{Verdict, Violation, holds};

#[derive(Default)]
pub(crate) struct Membership(HashMap<&'static str, BTreeMap<String, Entry>>);

#[derive(Default)]
struct Entry {
    /// Since when the record certainly exists; `None` when it is absent or unknown.
    since: Option<Instant>,
    /// When the record expires; `None` when it does not.
    until: Option<Instant>,
    /// Every value ever sent for the record.
    sent: BTreeSet<u64>,
}

impl Membership {
    fn entry(&mut self, family: &'static str, key: &str) -> &mut Entry {
        self.0.entry(family).or_default().entry(key.to_owned()).or_default()
    }

    /// Records a write that is about to be sent.
    pub(crate) fn sending(&mut self, family: &'static str, key: &str, value: u64) {
        self.entry(family, key).sent.insert(value);
    }

    /// Records a write acknowledged at `now`. The record exists until its removal is sent.
    pub(crate) fn stands(&mut self, family: &'static str, key: &str, now: Instant) {
        self.entry(family, key).since.get_or_insert(now);
    }

    /// Records a write sent at `sent` and acknowledged at `now`. The record exists for `age` after it was sent.
    pub(crate) fn stands_for(
        &mut self,
        family: &'static str,
        key: &str,
        (sent, now): (Instant, Instant),
        age: Duration,
    ) {
        let entry = self.entry(family, key);
        if entry.until.is_some_and(|until| until <= now) {
            entry.since = None;
        }
        entry.since.get_or_insert(now);
        entry.until = Some(sent + age);
    }

    /// Records a removal that is about to be sent.
    pub(crate) fn leaving(&mut self, family: &'static str, key: &str) {
        self.entry(family, key).since = None;
    }

    /// Checks an answered listing of a whole family, made from `began` to `ended`. The current account is enough to decide which
    /// records existed throughout: a removed and recreated record has a later start.
    pub(crate) fn listed(&self, family: &str, (began, ended): (Instant, Instant), rows: &[(String, u64)]) -> Verdict {
        let empty = BTreeMap::new();
        let members = self.0.get(family).unwrap_or(&empty);
        let mut seen = BTreeSet::new();
        for (key, value) in rows {
            holds(seen.insert(key), Violation::ListingDouble)?;
            holds(members.get(key).is_some_and(|entry| entry.sent.contains(value)), Violation::Record)?;
        }
        let throughout = |entry: &Entry| {
            entry.since.is_some_and(|since| since < began) && entry.until.is_none_or(|until| until > ended)
        };
        holds(members.iter().all(|(key, entry)| !throughout(entry) || seen.contains(key)), Violation::ListingShort)
    }
}

#[cfg(test)]
mod tests {
    use engine::env::Env;

    use super::*;

    #[test]
    fn what_is_there_throughout_is_listed_once_with_what_somebody_wrote() {
        let start = Env::seeded(1).now();
        let s = |seconds| start + Duration::from_secs(seconds);
        let mut members = Membership::default();
        for (key, value) in [("a", 1), ("a", 2), ("b", 3), ("late", 4), ("gone", 5)] {
            members.sending("f", key, value);
            members.stands("f", key, s(if key == "late" { 5 } else { 1 }));
        }
        members.leaving("f", "gone");
        let listed = |rows: &[(&str, u64)]| {
            let rows: Vec<_> = rows.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect();
            members.listed("f", (s(3), s(4)), &rows)
        };
        assert_eq!(listed(&[("a", 2), ("b", 3)]), Ok(()));
        assert_eq!(listed(&[("a", 1), ("b", 3), ("gone", 5), ("late", 4)]), Ok(()), "a listing may lag");
        assert_eq!(listed(&[("a", 2)]), Err(Violation::ListingShort));
        assert_eq!(listed(&[("a", 2), ("b", 3), ("a", 1)]), Err(Violation::ListingDouble));
        assert_eq!(listed(&[("a", 9), ("b", 3)]), Err(Violation::Record));
        assert_eq!(listed(&[("a", 2), ("b", 3), ("x", 1)]), Err(Violation::Record));
    }

    #[test]
    fn record_that_expires_is_listed_within_its_age() {
        let start = Env::seeded(1).now();
        let s = |seconds| start + Duration::from_secs(seconds);
        let mut members = Membership::default();
        for (key, value, at) in [("a", 1, 0), ("a", 2, 10), ("b", 2, 10), ("late", 2, 20)] {
            members.sending("f", key, value);
            members.stands_for("f", key, (s(at), s(at)), Duration::from_secs(60));
        }
        let listed = |from, to, rows: &[(&str, u64)]| {
            let rows: Vec<_> = rows.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect();
            members.listed("f", (s(from), s(to)), &rows)
        };
        assert_eq!(listed(15, 16, &[("a", 2), ("b", 2)]), Ok(()));
        assert_eq!(listed(15, 16, &[("a", 1), ("b", 2), ("late", 2)]), Ok(()), "a replica may be stale");
        assert_eq!(listed(15, 16, &[("a", 2)]), Err(Violation::ListingShort));
        assert_eq!(listed(69, 70, &[("late", 2)]), Ok(()), "the others may have expired");
        assert_eq!(listed(15, 16, &[("a", 3), ("b", 2)]), Err(Violation::Record));
        members.stands_for("f", "a", (s(90), s(90)), Duration::from_secs(60));
        assert_eq!(members.0["f"]["a"].since, Some(s(90)), "it had expired");
    }
}
