//! Keeps a node from serving a store whose restore is unfinished, and names that fault.
//!
//! A restore begins only in a store without a company. So a node that has one never asks. Uses `hold` and `cold`. Tests:
//! `engine/node/tests/node/backup/unfinished.rs`.

use std::io;
use std::path::Path;
use std::time::Duration;

use coordproto::answer::Unknown;
use coordproto::key::KeyFilter;
use coordproto::slot::OBJECTS;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::observe::faults::Faults;
use engine::store::Bucket;
use engine::tasks::blocking;
use jiff::Timestamp;
use nodeproto::backup::marker::{self, Marker};
use nodeproto::fault::Kind;

use super::hold::Found;
use super::{Buckets, Error, Site, bucket, cold};

/// The subject of the fault.
const SUBJECT: &str = "store";

/// How often a node reads the marker while it waits for a restore, and while it merely has no company.
const WAITING_EVERY: Duration = Duration::from_millis(500);
const IDLE_EVERY: Duration = Duration::from_secs(5);

/// The marker of a restore that is unfinished.
pub async fn unfinished(fleet_store: &FleetStore) -> Result<Option<Marker>, Unknown> {
    Ok(Found::read(fleet_store.buckets()).await?.unfinished().cloned())
}

/// The marker's revision before a write.
pub struct Admitted(u64);

/// Admits a write, unless a restore is unfinished.
pub async fn admit(fleet_store: &FleetStore) -> Result<Admitted, Error> {
    let found = Found::read(fleet_store.buckets()).await?;
    found.unfinished().map_or_else(|| Ok(Admitted(found.revision())), |marker| Err(Error::Unfinished(marker.began_at)))
}

impl Admitted {
    /// Whether the write was stored before any restore began. That restore then finds it, and refuses the store.
    pub async fn stands(self, fleet_store: &FleetStore) -> Result<bool, Unknown> {
        let revision = revision_by_quorum(bucket(fleet_store.buckets(), &OBJECTS)).await?;
        // A sweep may have erased the removal of a marker.
        Ok(revision <= self.0)
    }
}

async fn revision_by_quorum<B: Bucket>(objects: &B) -> Result<u64, Unknown> {
    let key = marker::key();
    let barrier = objects.barrier(objects.deadline()).await?.revision;
    let found = objects.since(&KeyFilter::only(&key), std::slice::from_ref(&key), barrier, objects.deadline()).await?;
    Ok(found.first().map_or(0, |(_, version)| version.revision))
}

fn describe(marker: &Marker) -> String {
    let began = marker.began_at;
    match marker.backup {
        Some(_) => format!("a restore began at {began:.0}. If it no longer runs, run `crewlet restore` again"),
        None => format!("a node began to set the floors at {began:.0}. If it has ended, the next one finishes that"),
    }
}

/// Names an unfinished restore. Drop it when the node has a company.
pub async fn watch(site: &Site, faults: &Faults) {
    struct Clears<'a>(&'a Faults);

    impl Drop for Clears<'_> {
        fn drop(&mut self) {
            self.0.clear(Kind::RestoreUnfinished, SUBJECT);
        }
    }

    let _clears = Clears(faults);
    loop {
        site.env.sleep(site.fleet_store.bursts().align(IDLE_EVERY)).await;
        match unfinished(&site.fleet_store).await {
            Ok(Some(marker)) => faults.raise(Kind::RestoreUnfinished, SUBJECT, describe(&marker)),
            Ok(None) => faults.clear(Kind::RestoreUnfinished, SUBJECT),
            Err(unknown) => tracing::debug!(%unknown, "restore_marker_unknown"),
        }
    }
}

/// Waits at a node's start until the store is complete. With a note beside its `database`, it sets the floors first.
pub async fn wait(site: &Site, database: &Path, faults: &Faults) {
    let note = cold::note_of(database);
    let started = site.env.wall();
    let run = site.env.random() >> 11;
    loop {
        let pause = match Box::pin(pass(site, &note, started, run)).await {
            Ok(None) => return faults.clear(Kind::RestoreUnfinished, SUBJECT),
            Ok(Some(marker)) => {
                faults.raise(Kind::RestoreUnfinished, SUBJECT, describe(&marker));
                WAITING_EVERY
            }
            Err(error) if error.is_retriable() => {
                tracing::warn!(%error, "restore_marker_unknown");
                WAITING_EVERY * 2
            }
            Err(error) => {
                faults.raise(Kind::RestoreUnfinished, SUBJECT, error.to_string());
                IDLE_EVERY
            }
        };
        site.env.sleep(pause).await;
    }
}

/// One look. Returns the marker that the node waits for.
async fn pass(site: &Site, note: &Path, started: Timestamp, run: u64) -> Result<Option<Marker>, Error> {
    let path = note.to_owned();
    let noted = blocking(move || cold::read_note(&path, started)).await?;
    let waits_for = Box::pin(settle(site.fleet_store.buckets(), noted, run)).await?;
    if waits_for.is_none() && noted.is_some() {
        let path = note.to_owned();
        match blocking(move || std::fs::remove_file(path)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Error::io(note)(error)),
            Ok(()) | Err(_) => {}
        }
    }
    Ok(waits_for)
}

async fn settle<B: Bucket>(buckets: &Buckets<B>, noted: Option<Timestamp>, run: u64) -> Result<Option<Marker>, Error> {
    loop {
        let found = Found::read(buckets).await?;
        let is_covered = |noted| found.marker.as_ref().is_some_and(|marker| marker.began_at >= noted);
        match found.unfinished() {
            Some(marker) if marker.backup.is_some() => return Ok(Some(marker.clone())),
            None if noted.is_none_or(is_covered) => return Ok(None),
            Some(_) | None => {}
        }
        match cold::raise(buckets, &found, run).await {
            Err(Error::Running) if found.unfinished().is_some() => return Ok(found.marker),
            // The copy may have had an unfinished marker, whose floor is older than the note.
            Ok(()) if found.unfinished().is_some() => {}
            raised => return raised.map(|()| None),
        }
    }
}
