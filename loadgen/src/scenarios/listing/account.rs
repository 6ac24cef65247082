//! The load generator's own account of the keys, made from the answers alone. It decides whether a listing is correct.
//!
//! It records each write after its answer and each removal before it is sent. A key was live throughout a listing if the same
//! write was live before the request and after the answer. A listed revision is old if the account knew a newer one before the
//! listing began.

use std::collections::HashMap;

use coordproto::key::{Key, Resource};
use coordproto::listing::KeyVersion;
use parking_lot::Mutex;

use super::ListingArgs;

/// The state of every key.
pub(super) struct Account {
    pub(super) keys: Vec<Key>,
    numbers: HashMap<Key, usize>,
    /// The first `moving` keys are rewritten, removed or created during listings; the others never change.
    moving: usize,
    state: Mutex<Vec<State>>,
}

#[derive(Clone, Copy, Default)]
struct State {
    /// The newest acknowledged revision, removals included.
    acknowledged: u64,
    /// The first write since which the key is certainly live.
    live_since: Option<u64>,
}

/// A copy of the account from the start of a listing.
pub(super) struct Before(Vec<State>);

/// Errors in a listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Wrong {
    /// Keys that were live throughout and are missing.
    pub(super) missed: usize,
    /// Repeated keys.
    pub(super) twice: usize,
    /// Keys with an older revision than was acknowledged before the listing.
    pub(super) old: usize,
}

impl Account {
    /// An account without written keys. The order is: rewritten keys, keys that come and go, unchanged keys.
    pub(super) fn new(args: &ListingArgs) -> Account {
        let churned = args.churned();
        let extra = args.extra();
        let named = |name: String| Resource::parse(&name).expect("a number makes a name").key().clone();
        let kept = |number: usize| named(format!("node:k{number:06}"));
        let coming = (0..extra).map(|number| named(format!("node:x{number:06}")));
        let keys: Vec<Key> = (0..churned).map(kept).chain(coming).chain((churned..args.keys).map(kept)).collect();
        let numbers = keys.iter().cloned().zip(0..).collect();
        let state = Mutex::new(vec![State::default(); keys.len()]);
        Account { keys, numbers, moving: churned + extra, state }
    }

    /// How many keys are written.
    pub(super) fn written(&self) -> usize {
        self.state.lock().iter().filter(|state| state.acknowledged > 0).count()
    }

    /// Records an acknowledged write. The key is live until its removal is sent.
    pub(super) fn stored(&self, number: usize, revision: u64) {
        let state = &mut self.state.lock()[number];
        state.acknowledged = state.acknowledged.max(revision);
        state.live_since.get_or_insert(revision);
    }

    /// Records a removal that is about to be sent.
    pub(super) fn removing(&self, number: usize) {
        self.state.lock()[number].live_since = None;
    }

    /// Records an acknowledged removal.
    pub(super) fn removed(&self, number: usize, revision: u64) {
        let state = &mut self.state.lock()[number];
        state.acknowledged = state.acknowledged.max(revision);
    }

    /// Marks the start of a listing.
    pub(super) fn before(&self) -> Before {
        Before(self.state.lock()[..self.moving].to_vec())
    }

    pub(super) fn check(&self, before: &Before, listed: &[(Key, KeyVersion)]) -> Wrong {
        let state = self.state.lock();
        let began = |number: usize| before.0.get(number).unwrap_or_else(|| &state[number]);
        let mut wrong = Wrong::default();
        let mut seen = vec![false; self.keys.len()];
        for (key, version) in listed {
            // Ignores keys that this run did not write.
            let Some(&number) = self.numbers.get(key) else { continue };
            wrong.twice += usize::from(std::mem::replace(&mut seen[number], true));
            wrong.old += usize::from(version.revision < began(number).acknowledged);
        }
        let throughout = |number: usize| {
            let since = began(number).live_since;
            since.is_some() && since == state[number].live_since
        };
        wrong.missed = (0..seen.len()).filter(|number| !seen[*number] && throughout(*number)).count();
        wrong
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jiff::Timestamp;

    use super::*;
    use crate::cli::tests::parse;

    /// Keys 0 and 2 always exist, and 0 is rewritten; 1 comes and goes.
    fn account() -> Account {
        let account = Account::new(&parse("--keys 2 --churned 1").unwrap());
        (0..3).for_each(|number| account.stored(number, 1 + number as u64));
        account
    }

    fn listed(account: &Account, entries: &[(usize, u64)]) -> Vec<(Key, KeyVersion)> {
        let version = |revision| KeyVersion { revision, written: Timestamp::UNIX_EPOCH, value: Some(Bytes::new()) };
        entries.iter().map(|(number, revision)| (account.keys[*number].clone(), version(*revision))).collect()
    }

    fn wrong(missed: usize, twice: usize, old: usize) -> Wrong {
        Wrong { missed, twice, old }
    }

    #[test]
    fn every_wrong_is_found() {
        let account = account();
        account.stored(0, 10);
        let before = account.before();
        let check = |entries: &[(usize, u64)]| account.check(&before, &listed(&account, entries));
        assert_eq!(check(&[(0, 10), (1, 2), (2, 3)]), wrong(0, 0, 0));
        assert_eq!(check(&[(0, 10), (1, 2)]), wrong(1, 0, 0));
        assert_eq!(check(&[]), wrong(3, 0, 0));
        assert_eq!(check(&[(0, 10), (0, 11), (1, 2), (2, 3)]), wrong(0, 1, 0));
        assert_eq!(check(&[(0, 1), (1, 2), (2, 2)]), wrong(0, 0, 2));
    }

    #[test]
    fn what_was_acknowledged_meanwhile_is_not_asked_for() {
        let account = account();
        let before = account.before();
        account.stored(0, 10);
        assert_eq!(account.check(&before, &listed(&account, &[(0, 1), (1, 2), (2, 3)])), Wrong::default());
    }

    #[test]
    fn what_came_or_went_meanwhile_may_be_missing() {
        let account = account();
        let stay = [(0, 1), (2, 3)];
        let check = |before: &Before| account.check(before, &listed(&account, &stay));
        let before = account.before();
        account.removing(1);
        assert_eq!(check(&before), Wrong::default(), "it may be gone");
        account.stored(1, 20);
        assert_eq!(check(&before), Wrong::default(), "it may have been away");
        let before = account.before();
        assert_eq!(check(&before), wrong(1, 0, 0));
        account.removing(1);
        account.removed(1, 30);
        let before = account.before();
        assert_eq!(check(&before), Wrong::default());
        let ghost = listed(&account, &[(0, 1), (1, 20), (2, 3)]);
        assert_eq!(account.check(&before, &ghost), wrong(0, 0, 1), "its removal had been acknowledged");
        account.stored(1, 40);
        assert_eq!(check(&before), Wrong::default(), "it was not there when it began");
    }
}
