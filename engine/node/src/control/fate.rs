//! The fate of revisions: on how many nodes each was applied or failed, and who undid it.
//!
//! The status records forget an apply within a minute, so this reads the event log. Uses [`crewlet_state::database`].
//! Tests: `control/tests/fate.rs`.

use std::collections::BTreeMap;

use crewlet_state::database::{LoggedApply, LoggedUndo, RevisionRow};
use jiff::SignedDuration;
use nodeproto::api::config::{Fate, Row};

use super::{ActivateError, Control};

/// How much earlier than a revision its events may be dated, by a node whose clock is behind.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_hours(1);

/// Adds its fate to each revision. It asks no store, so the history can be read during an outage.
pub(crate) async fn with_fates(control: &Control, revisions: Vec<RevisionRow>) -> Result<Vec<Row>, ActivateError> {
    let local = &control.0.deps.local;
    let oldest = revisions.iter().map(|revision| revision.created_at).min();
    let mut fates = BTreeMap::new();
    // A node that has given up the role `data` still has its earlier events, and they may be outdated.
    if let Some(oldest) = oldest.filter(|_| local.keeps_log()) {
        let since = oldest.checked_sub(CLOCK_SKEW_MAX).unwrap_or(oldest);
        let ids: Vec<String> = revisions.iter().map(|revision| revision.id.clone()).collect();
        fates = judge(local.last_applies(&ids, since).await?, local.last_undos(since).await?);
    }
    let active = control.target().map(|target| target.revision);
    let row = |RevisionRow { id, author, author_kind, source, summary, parent, created_at }| Row {
        active: active.as_ref() == Some(&id),
        fate: fates.remove(&id),
        id,
        created_by: author,
        created_by_kind: author_kind,
        source,
        summary,
        parent,
        created_at,
    };
    Ok(revisions.into_iter().map(row).collect())
}

/// A revision can be activated several times. Only its newest activation counts.
fn judge(applies: Vec<LoggedApply>, undos: Vec<LoggedUndo>) -> BTreeMap<String, Fate> {
    let mut newest_epochs: BTreeMap<String, u64> = BTreeMap::new();
    for apply in &applies {
        let newest = newest_epochs.entry(apply.revision.clone()).or_default();
        *newest = apply.epoch.max(*newest);
    }
    let mut fates: BTreeMap<String, Fate> = BTreeMap::new();
    for LoggedApply { revision, epoch, error } in applies {
        if epoch < newest_epochs[&revision] {
            continue;
        }
        let fate = fates.entry(revision).or_default();
        match error {
            Some(error) => {
                fate.failed_on += 1;
                fate.error.get_or_insert(error);
            }
            None => fate.applied_on += 1,
        }
    }
    for LoggedUndo { revision, epoch, by } in undos {
        if newest_epochs.get(&revision).is_none_or(|newest| *newest < epoch) {
            fates.entry(revision).or_default().undone_by = Some(by);
        }
    }
    fates
}
