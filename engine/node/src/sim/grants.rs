//! The checks `granted` and `alone`: tokens of a name only rise, and a holder has no successor while it works.
//!
//! A grant can reach its caller late, so tenures are ordered by the commits of their claims. Each excuse here is an exception
//! of "Fencing tokens" in `docs/internals/leases.md`. Tests: `tokens`, and the planted bugs of `.ci/planted`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use coordproto::key::Key;
use coordproto::record::lease::{LeaseRecord, node_of};
use coordproto::record::token_base::BaseRecord;
use engine::sim::{CommittedChange, LogChange};
use engine::store::WriteContent;

/// The committed writes of all leases, and the grants that callers have got.
#[derive(Default)]
pub(super) struct Grants {
    by_key: BTreeMap<Key, LeaseHistory>,
    /// How many writes of leases were committed, the lost ones included. It numbers them.
    commits: u64,
    /// The number of the last commit before the brokers' clocks last jumped ahead.
    jumped_after: u64,
    /// The highest committed base of each bucket, by its slot.
    bases: BTreeMap<String, u64>,
    /// No committed ceiling is higher.
    pub(super) highest_ceiling: u64,
}

#[derive(Default)]
struct LeaseHistory {
    bucket: Arc<str>,
    /// The writes that the bucket has not lost, the oldest first.
    writes: Vec<LeaseWrite>,
    /// The revisions of its lost writes, each with the bucket's base at the loss.
    lost_revisions: BTreeMap<u64, u64>,
    /// The last committed claim with each node and token.
    claims: BTreeMap<(String, u64), Tenure>,
    /// By the numbers of their commits.
    granted: BTreeMap<u64, Tenure>,
    /// The tokens whose holders a loss has left without protection.
    unprotected: BTreeSet<u64>,
}

struct LeaseWrite {
    revision: u64,
    /// The owner's node and the token, unless it is a release.
    holder: Option<(String, u64)>,
}

/// The claim that began a tenure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tenure {
    commit: u64,
    base: u64,
    token: u64,
}

impl Grants {
    pub(super) fn committed(&mut self, CommittedChange { bucket, change, revision, .. }: CommittedChange) {
        let LogChange::Put(key, WriteContent::Value(value)) = change else { return };
        match (&bucket["crewlet_".len()..], key.as_str()) {
            ("epochs", slot @ ("leases" | "duties")) => {
                let record = BaseRecord::decode(&value).unwrap();
                let base = self.bases.entry(slot.to_owned()).or_default();
                *base = record.base.max(*base);
                self.highest_ceiling = self.highest_ceiling.max(record.ceiling);
            }
            ("leases" | "duties", name) if key != Key::barrier() && !name.contains("hints") => {
                self.commits += 1;
                let (record, base) = LeaseRecord::decode_with_base(&value, revision).unwrap();
                let history = self.by_key.entry(key).or_default();
                history.bucket = bucket;
                history.note_overwrite(base);
                let holder = record.owner.as_deref().map(|owner| node_of(owner).to_owned()).zip(record.epoch);
                if let Some((base, (node, token))) = base.zip(holder.clone()) {
                    history.claims.insert((node, token), Tenure { commit: self.commits, base, token });
                }
                history.writes.push(LeaseWrite { revision, holder });
            }
            _ => {}
        }
    }

    /// Notes that a bucket has lost its writes after `last_seq`.
    pub(super) fn lost(&mut self, bucket: &str, last_seq: u64) {
        let base = self.bases.get(&bucket["crewlet_".len()..]).copied().unwrap_or_default();
        let mut lost_presences = BTreeSet::new();
        for (key, history) in self.by_key.iter_mut().filter(|(_, history)| &*history.bucket == bucket) {
            while let Some(LeaseWrite { revision, holder }) = history.writes.pop_if(|last| last.revision > last_seq) {
                history.lost_revisions.insert(revision, base);
                if let Some((node, token)) = holder {
                    history.unprotected.insert(token);
                    if key.as_str().contains("node.") {
                        lost_presences.insert(node);
                    }
                }
            }
        }
        // A bound shard ends with the presence of its owner.
        for (_, history) in self.by_key.iter_mut().filter(|(key, _)| key.has_prefix()) {
            let bound = history.claims.keys().filter(|(node, _)| lost_presences.contains(node));
            history.unprotected.extend(bound.map(|(_, token)| *token));
        }
    }

    /// Notes a jump of the brokers' clocks that has expired every record.
    pub(super) fn clocks_jumped_ahead(&mut self) {
        self.jumped_after = self.commits;
    }

    /// Checks a grant against all others of its lease.
    pub(super) fn grant(&mut self, key: &Key, node: &str, token: u64) -> Result<Tenure, String> {
        let history = self.by_key.entry(key.clone()).or_default();
        let tenure = *history.claims.get(&(node.to_owned(), token)).ok_or("no claim has that token")?;
        if history.granted.values().any(|other| other.token == token) {
            return Err("it was granted before".to_owned());
        }
        history.granted.insert(tenure.commit, tenure);
        for other in history.granted.values() {
            let (earlier, later) = if other.commit < tenure.commit { (other, &tenure) } else { (&tenure, other) };
            // A process that still trusts a replaced base learns of the new one from the record, unless that has vanished.
            let has_vanished = (earlier.commit..later.commit).contains(&self.jumped_after) && later.base < earlier.base;
            if later.token < earlier.token && !has_vanished {
                return Err(format!("{later:?} follows {earlier:?}"));
            }
        }
        Ok(tenure)
    }

    /// A later grant of the lease, if nothing excuses that the holder of this `tenure` still works.
    pub(super) fn successor(&self, key: &Key, tenure: Tenure) -> Option<Tenure> {
        let history = &self.by_key[key];
        let is_excused = history.unprotected.contains(&tenure.token) || tenure.commit <= self.jumped_after;
        history.granted.range(tenure.commit + 1..).next().map(|(_, later)| *later).filter(|_| !is_excused)
    }
}

impl LeaseHistory {
    /// A write that expects a lost revision replaces the version that has got this revision again.
    ///
    /// Only a claim under a later base cannot have expected the lost one.
    fn note_overwrite(&mut self, claim_base: Option<u64>) {
        if let Some(LeaseWrite { revision, holder: Some((_, token)) }) = self.writes.last()
            && let Some(base_at_loss) = self.lost_revisions.get(revision)
            && claim_base.is_none_or(|base| base <= *base_at_loss)
        {
            self.unprotected.insert(*token);
        }
    }
}
