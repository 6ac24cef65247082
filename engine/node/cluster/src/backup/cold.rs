//! Sets the floors of a store whose files an operator has put back.
//!
//! `crewlet restore --cold` leaves a note with the time beside each node's database. A node with a note serves only after a
//! restore that began later. The lift purges `config`, so its records wait in `objects` meanwhile, where any node finds them.
//!
//! Uses `hold`. Tests: `engine/node/tests/node/backup/cold.rs`.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use coordproto::answer;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::PageCursor;
use coordproto::record::token_base::BASE_MIN;
use coordproto::slot::{CONFIG, OBJECTS};
use engine::env::Instant;
use engine::store::{Bucket, WriteContent, bulk};
use jiff::Timestamp;
use nodeproto::backup::floor;
use nodeproto::backup::marker::{self, Marker, Phase};

use super::hold::{Found, Hold};
use super::{Buckets, Error, bucket};

/// The note of the node with this database.
pub fn note_of(database: &Path) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(".restored");
    path.into()
}

/// Notes that the store's files were put back before `now`, and accepts what they lack. It blocks.
pub fn write_note(database: &Path, now: Timestamp) -> Result<(), Error> {
    let note = &note_of(database);
    let dir = note.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    let write = || {
        fs::create_dir_all(dir)?;
        let mut file = File::create(note)?;
        writeln!(file, "{now}")?;
        file.sync_all()?;
        crewlet_state::seal::source::forget_loss(database)?;
        File::open(dir)?.sync_all()
    };
    write().map_err(Error::io(note))
}

/// The time of a note, if there is one. A note without a readable time counts from `now`. It blocks.
pub(super) fn read_note(note: &Path, now: Timestamp) -> Result<Option<Timestamp>, Error> {
    match fs::read(note) {
        Ok(text) => Ok(Some(String::from_utf8_lossy(&text).trim().parse().unwrap_or(now).min(now))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io(note)(error)),
    }
}

/// Sets the floors, or finishes that for a node that has ended.
pub(super) async fn raise<B: Bucket>(buckets: &Buckets<B>, found: &Found, run: u64) -> Result<(), Error> {
    found.check_idle(buckets, run).await?;
    let objects = bucket(buckets, &OBJECTS);
    let mut marker = found.unfinished().filter(|marker| marker.phase == Phase::Filling).cloned().unwrap_or_default();
    marker.run = run;
    if marker.phase == Phase::Preparing {
        marker.began_at = objects.env().wall();
    }
    let mut hold = Hold::over(buckets, found, marker);
    hold.save().await?;
    if hold.marker.phase == Phase::Preparing {
        clear(objects, hold.renew().await?).await?;
        match set_aside(&mut hold).await {
            Ok(floor) => (hold.marker.floor, hold.marker.phase) = (floor, Phase::Filling),
            // A node with a right clock may take over.
            Err(error @ Error::Clock(_)) => return hold.give_up(None).await.and(Err(error)),
            Err(error) => return Err(error),
        }
        hold.save().await?;
    }
    hold.lift().await?;
    let mut next = Some(PageCursor::default());
    while let Some(cursor) = next {
        let entries;
        (entries, next) = bulk::page(objects, cursor).await?;
        let prefix = prefix_while_waiting();
        let mut waiting = Vec::new();
        for (key, version) in entries {
            if let Some(key) = key.as_str().strip_prefix(&prefix) {
                waiting.push((Key::parse(key).map_err(answer::Error::from)?, version.value));
            }
        }
        hold.restore(&CONFIG, waiting).await?;
    }
    // The sequence is read before the end, so that the purge spares the records of a later restore.
    let through = objects.stream_state(objects.deadline()).await?.last_seq;
    hold.finish().await?;
    Ok(objects.purge_all(&KeyFilter::below(&marker::key()), through).await?)
}

/// What the keys of the records of `config` begin with while they wait.
fn prefix_while_waiting() -> String {
    format!("{}.{}.", marker::KEY, CONFIG.name)
}

/// Purges what an earlier attempt has set aside.
async fn clear<B: Bucket>(objects: &B, until: Instant) -> Result<(), Error> {
    let through = bulk::end(objects, until).await?;
    Ok(objects.purge_all(&KeyFilter::below(&marker::key()), through).await?)
}

/// Copies the records of `config`, and returns the floor for them and for the fencing tokens.
async fn set_aside<B: Bucket>(hold: &mut Hold<'_, B>) -> Result<u64, Error> {
    // The ceilings say nothing here, because each start has just replaced them. A raised base stays above its ceiling anyway.
    let mut highest = BASE_MIN;
    let mut newest = Timestamp::UNIX_EPOCH;
    let mut next = Some(PageCursor::default());
    while let Some(cursor) = next {
        let entries;
        (entries, next) = bulk::page(bucket(hold.buckets, &CONFIG), cursor).await?;
        let mut writes = Vec::new();
        for (key, version) in entries {
            highest = version.revision.max(highest);
            newest = version.written.max(newest);
            let aside = Key::parse(&format!("{}{key}", prefix_while_waiting())).map_err(answer::Error::from)?;
            writes.push((aside, version.value.map_or(WriteContent::Removal, WriteContent::Value)));
        }
        hold.put(&OBJECTS, &writes).await?;
    }
    let Marker { began_at, .. } = hold.marker;
    floor::choose(began_at, newest, highest).map_err(Error::Clock)
}
