//! Looks for damage while a node's server runs, and keeps the notes that the next start relies on.
//!
//! The server reads a record with a wrong checksum as absent, and logs nothing. Uses `damage`, `blocks` and `system`. Tests:
//! `engine/node/tests/node/faults/damage.rs`.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::broker::member::ClusterMember;
use engine::tasks;
use nodeproto::cluster::{Stream, View};

use super::blocks::{self, Flaw, LOGS, OWN_STREAMS, STREAMS};
use super::damage::{Findings, Landmarks, MISSING_DIRECTORY, Notes, describe, may_be_deleted, went_back};
use super::system::System;

/// The time between two rounds. The first one comes sooner, so that a new store has notes.
const ROUND_EVERY: Duration = Duration::from_secs(15);
const FIRST_ROUND: Duration = Duration::from_secs(3);
/// A round ends with the block that exceeds this. The next round goes on from there.
const ROUND_BYTES: u64 = 4 << 20;
/// The wait before a flaw is read again. The server may have been writing.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// Into how many parts the landmarks divide the time of a stream's records.
const LANDMARKS: i32 = 16;

/// Runs until it finds damage.
pub(super) async fn run(server: &ClusterMember, system: &System, notes: &mut Notes, is_member: bool) -> Findings {
    let env = &server.env;
    let home = &server.directory;
    let interval = round_interval();
    let mut next = 0;
    env.sleep(FIRST_ROUND).await;
    loop {
        let mut found = Findings::new();
        if (is_member || home.join(STREAMS).exists())
            && let Ok(view) = system.view().await
        {
            let own = Vec::from_iter(view.streams().filter(|stream| stream.name.starts_with(OWN_STREAMS)).cloned());
            found = note_sequences(home, &own, notes, is_member).await;
            found.extend(missing_directories(server, system, &view).await);
        }
        let scrub_from = async |first: usize| {
            let home = home.clone();
            let scrubbed = tasks::blocking(move || scrub(&home, first)).await;
            scrubbed.inspect_err(|error| tracing::warn!(%error, "broker_store_not_read")).unwrap_or_default()
        };
        let (suspects, after) = scrub_from(next).await;
        if !suspects.is_empty() {
            env.sleep(CONFIRM_AFTER).await;
            let (again, _) = scrub_from(next).await;
            found.extend(suspects.into_iter().filter(|(path, what)| again.get(path) == Some(what)));
        }
        if !found.is_empty() {
            return found;
        }
        next = after;
        tracing::debug!("broker_store_patrolled");
        env.sleep(interval).await;
    }
}

/// A test can shorten the interval, to meet in minutes the coincidences of a day.
fn round_interval() -> Duration {
    let Ok(Some(text)) = engine::input::variable("TESTBED_PATROL_MS") else { return ROUND_EVERY };
    text.parse().map_or(ROUND_EVERY, Duration::from_millis)
}

/// Notes how far the streams are. Returns those of a single server that went back.
async fn note_sequences(home: &Path, streams: &[Stream], notes: &mut Notes, is_member: bool) -> Findings {
    let mut fresh = Notes::default();
    if is_member {
        // A server that starts does not show all its streams yet.
        fresh.landmarks.clone_from(&notes.landmarks);
        fresh.landmarks.retain(|group, _| home.join(LOGS).join(group).exists());
        for (group, stream) in streams.iter().filter_map(|stream| Some((stream.group.raft_group.clone()?, stream))) {
            add_landmark(fresh.landmarks.entry(group).or_default(), stream);
        }
    } else {
        let lasting = streams.iter().filter(|stream| !may_be_deleted(&stream.name));
        fresh.reached = lasting.map(|stream| (stream.name.clone(), stream.last_seq())).collect();
    }
    let lost = |(stream, left): (&String, &u64)| {
        let noted = notes.reached.get(stream).filter(|noted| *noted > left)?;
        Some((Path::new(STREAMS).join(stream), went_back(*noted, *left)))
    };
    let found: Findings = fresh.reached.iter().filter_map(lost).collect();
    if found.is_empty() && fresh != *notes {
        *notes = fresh.clone();
        let home = home.to_owned();
        tasks::blocking(move || fresh.write(&home)).await;
    }
    found
}

fn add_landmark(landmarks: &mut Landmarks, stream: &Stream) {
    let contents = stream.contents();
    let last = stream.last_seq();
    landmarks.retain(|(seq, _)| (contents.first_seq..last).contains(seq));
    let spacing = contents.last_ts.duration_since(contents.first_ts) / LANDMARKS;
    landmarks.dedup_by(|later, earlier| later.1.duration_since(earlier.1) < spacing);
    // The records before the first one are gone, which counts as older than any age.
    if contents.messages > 0 && contents.first_seq > 1 {
        landmarks.insert(0, (contents.first_seq - 1, jiff::Timestamp::UNIX_EPOCH));
    }
    // An empty replica that catches up has the time of a skipped record.
    landmarks.push((last, if contents.messages > 0 { contents.last_ts } else { jiff::Timestamp::UNIX_EPOCH }));
}

/// The replicas that the server keeps listing without a directory.
async fn missing_directories(server: &ClusterMember, system: &System, view: &View) -> Findings {
    let suspects = without_directory(&server.directory, view).await;
    if suspects.is_empty() {
        return Findings::new();
    }
    // A stream that is being deleted loses its directory a moment before it leaves the list.
    server.env.sleep(CONFIRM_AFTER).await;
    // The next round asks again.
    let Ok(view) = system.view().await else { return Findings::new() };
    let again = without_directory(&server.directory, &view).await;
    suspects.intersection(&again).map(|path| (path.clone(), MISSING_DIRECTORY.to_owned())).collect()
}

async fn without_directory(home: &Path, view: &View) -> BTreeSet<PathBuf> {
    // The name of a group says whether it has files, as in `S-R3F-x`.
    let has_files = |stream: &&Stream| stream.group.raft_group.as_ref().is_some_and(|group| group.contains("F-"));
    let own = view.streams().filter(|stream| stream.name.starts_with(OWN_STREAMS)).filter(has_files);
    let mut directories = BTreeSet::from_iter(own.map(|stream| Path::new(STREAMS).join(&stream.name)));
    let home = home.to_owned();
    tasks::blocking(move || {
        // The scrub reports a store that cannot be read.
        directories.retain(|directory| matches!(home.join(directory).try_exists(), Ok(false)));
        directories
    })
    .await
}

/// Verifies some blocks, from the one at position `first`. Returns the flaws, and the position for the next round.
fn scrub(home: &Path, first: usize) -> io::Result<(Findings, usize)> {
    let mut found = Findings::new();
    let mut bytes = 0;
    for (position, block) in blocks::list(home)?.iter().enumerate().skip(first) {
        if bytes > ROUND_BYTES {
            return Ok((found, position));
        }
        bytes += block.size;
        if let Some(flaw @ (Flaw::Cut(_) | Flaw::Changed(_))) = block.read(home)?.flaw {
            found.insert(block.path.clone(), describe(&flaw));
        }
    }
    Ok((found, 0))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn landmarks_keep_the_end_of_the_records_that_are_gone() {
        let mut landmarks = Landmarks::new();
        for seq in [7, 8] {
            let time = jiff::Timestamp::from_second(seq).unwrap();
            let state = json!({"messages": 1, "first_seq": seq, "last_seq": seq, "first_ts": time, "last_ts": time});
            add_landmark(&mut landmarks, &serde_json::from_value(json!({"name": "s", "state": state})).unwrap());
        }
        let seconds = Vec::from_iter(landmarks.iter().map(|(seq, time)| (*seq, time.as_second())));
        assert_eq!(seconds, [(7, 0), (8, 8)]);
    }
}
