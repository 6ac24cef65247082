//! Looks for damage while a node's server runs, and keeps the notes that the next start relies on.
//!
//! The server reads a record with a wrong checksum as absent, and logs nothing. Uses `damage`, `blocks` and `system`. Tests:
//! `engine/node/tests/node/faults/damage.rs`.

use std::io;
use std::path::Path;
use std::time::Duration;

use super::blocks::{self, Flaw, LOGS, STREAMS};
use super::damage::{Findings, Notes, describe, went_back};
use super::member::Member;
use super::system::System;
use crate::tasks;

/// The time between two rounds. The first one comes sooner, so that a new store has notes.
const ROUND_EVERY: Duration = Duration::from_secs(15);
const FIRST_ROUND: Duration = Duration::from_secs(3);
/// A round ends with the block that exceeds this. The next round goes on from there.
const ROUND_BYTES: u64 = 4 << 20;
/// The wait before a flaw is read again. The server may have been writing.
const CONFIRM_AFTER: Duration = Duration::from_secs(1);

/// What the names of the fleet's streams begin with. Another client may delete its own streams, or keep them in memory.
const OWN_STREAMS: &str = "KV_crewlet_";

/// Runs until it finds damage.
pub(super) async fn run(server: &Member, system: &System, notes: &mut Notes) -> Findings {
    let (env, home) = (&server.env, &server.directory);
    let mut next = 0;
    env.sleep(FIRST_ROUND).await;
    loop {
        let mut found = note_sequences(home, system, notes).await;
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
        env.sleep(ROUND_EVERY).await;
    }
}

/// Notes how far the streams of a single server are. Returns those that went back.
async fn note_sequences(home: &Path, system: &System, notes: &mut Notes) -> Findings {
    let mut fresh = Notes::default();
    if home.join(STREAMS).exists() && !home.join(LOGS).exists() {
        let Ok(view) = system.view().await else { return Findings::new() };
        let own = view.streams().filter(|stream| stream.name.starts_with(OWN_STREAMS));
        fresh.reached = own.map(|stream| (stream.name.clone(), stream.last_seq())).collect();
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

/// Verifies some blocks, from the one at position `first`. Returns the flaws, and the position for the next round.
fn scrub(home: &Path, first: usize) -> io::Result<(Findings, usize)> {
    let (mut found, mut bytes) = (Findings::new(), 0);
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
