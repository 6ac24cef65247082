//! Copies of revisions that outlive their activation, trials of revisions, and the one that was undone last.
//!
//! Activations delete the bodies of older revisions, so a copy has a key of its own. Uses [`engine::store`]. Tests:
//! `tests/src/cases/config_kept.rs`.

use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use engine::store::modify::{FirstRequest, ModifyStep, modify};
use engine::store::remove::{delete_current, set};
use engine::store::{Bucket, Store, WriteContent, operation};
use nodeproto::record::kept::{Keep, KeptRecord, Trial, TrialRecord, copies, key, trial_key, trials, undone_key};

use super::Revisions;

/// A trial, and how long it has lasted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningTrial {
    /// The record.
    pub record: TrialRecord,
    /// Its age on the broker's clock.
    pub age: Duration,
}

impl<S: Store> Revisions<S> {
    /// Keeps a copy, unless one of the same or a later epoch is there.
    ///
    /// # Errors
    /// An invalid revision or a copy too large, before anything is sent. Unknown.
    pub async fn keep(&self, keep: Keep<'_>, copy: &KeptRecord) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let key = key(keep)?;
            let value = copy.encode();
            modify(&self.bucket, &key, FirstRequest::Reading, ("keep", key.as_str()), |there| {
                Ok(match there.map(KeptRecord::decode) {
                    Some(Ok(there)) if there.was.epoch >= copy.was.epoch => ModifyStep::Keep(()),
                    _ => ModifyStep::Put(WriteContent::Value(value.clone()), ()),
                })
            })
            .await
        })
        .await
    }

    /// A copy, or `None`.
    ///
    /// # Errors
    /// An invalid revision, before anything is sent. Unknown, also for a copy that cannot be read.
    pub async fn kept(&self, keep: Keep<'_>) -> Result<Option<KeptRecord>, Error> {
        operation::read(&self.slot, async {
            let key = key(keep)?;
            let found = self.bucket.get(&key).await.map_err(|unknown| unknown.during("kept", key.as_str()))?;
            let copy = found.and_then(|version| version.value).map(|value| KeptRecord::decode(&value));
            Ok(copy.transpose().map_err(|cause| Unknown::settled("kept", key.as_str(), cause))?)
        })
        .no_if(Option::is_none)
        .await
    }

    /// Deletes the copies and trials from before the activation of `current` at `epoch` that are about other revisions. Later
    /// ones belong to activations under way.
    ///
    /// # Errors
    /// Unknown. The next call deletes what is left.
    pub async fn drop_copies(&self, current: &str, epoch: u64) -> Result<(), Error> {
        operation::list(&self.slot, async {
            let needed = [key(Keep::Proven)?, key(Keep::Before(current))?, trial_key(current)?];
            for filter in [copies(), trials()] {
                let index = self.bucket.index(&filter, self.bucket.deadline()).await?;
                for key in index.keys().filter(|key| !needed.contains(key)) {
                    self.bucket.purge(&key, epoch).await?;
                }
            }
            Ok(())
        })
        .await
    }

    /// The trial of a revision, or `None`.
    ///
    /// # Errors
    /// An invalid revision, before anything is sent. Unknown, also for a record that cannot be read.
    pub async fn trial(&self, revision: &str) -> Result<Option<RunningTrial>, Error> {
        operation::read(&self.slot, async { Ok(self.read_trial(&trial_key(revision)?).await?) })
            .no_if(Option::is_none)
            .await
    }

    /// The revision that was undone last, or `None`.
    ///
    /// # Errors
    /// Unknown, also for a record that cannot be read.
    pub async fn undone(&self) -> Result<Option<TrialRecord>, Unknown> {
        operation::read(&self.slot, async { Ok(self.read_trial(&undone_key()).await?.map(|trial| trial.record)) })
            .no_if(Option::is_none)
            .await
    }

    async fn read_trial(&self, key: &Key) -> Result<Option<RunningTrial>, Unknown> {
        let during = |unknown: Unknown| unknown.during("trial", key.as_str());
        let Some(version) = self.bucket.get(key).await.map_err(during)? else { return Ok(None) };
        let Some(value) = version.value else { return Ok(None) };
        let record = TrialRecord::decode(&value).map_err(|cause| Unknown::settled("trial", key.as_str(), cause))?;
        let now = self.bucket.clock().await.map_err(during)?;
        let age = version.written.duration_until(now).try_into().unwrap_or_default();
        Ok(Some(RunningTrial { record, age }))
    }

    /// Begins the trial of a revision, or records that it was undone.
    ///
    /// # Errors
    /// An invalid revision, before anything is sent. Unknown.
    pub async fn set_trial(&self, record: &TrialRecord) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let key = match record.state {
                Trial::Armed(_) => trial_key(&record.revision)?,
                Trial::Undone => undone_key(),
            };
            set(&self.bucket, &key, record.encode()).await.map(drop)
        })
        .await
    }

    /// Ends the trial of a revision without an undo. Returns whether there was one.
    ///
    /// # Errors
    /// An invalid revision, before anything is sent. Unknown.
    pub async fn end_trial(&self, revision: &str) -> Result<bool, Error> {
        operation::write(&self.slot, async { Ok(delete_current(&self.bucket, &trial_key(revision)?).await?) })
            .no_if(|is_done| !is_done)
            .await
    }
}
