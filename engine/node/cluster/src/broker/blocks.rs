//! Reads the files of a server's store, and verifies their checksums.
//!
//! nats-server cuts a damaged block off when it loads it, and after a crash it logs nothing about that. So the node reads the
//! files first. Tests: `engine/node/tests/node/faults/damage.rs`, on the files of the real server.

use std::fs;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use highway::{HighwayHash, HighwayHasher, Key};
use sha2::{Digest, Sha256};

/// The streams of the fleet, below the server's directory.
pub(super) const STREAMS: &str = "data/jetstream/CREWLET/streams";
/// The Raft logs of a member.
pub(super) const LOGS: &str = "data/jetstream/SYS/_js_";
/// What the names of the fleet's streams begin with. Another client may delete its own streams, or keep them in memory.
pub(super) const OWN_STREAMS: &str = "KV_crewlet_";

/// A record begins with its length (4 bytes), its sequence (8), its time (8) and the length of its subject (2).
const HEAD: usize = 22;
/// It ends with its checksum.
const SUM: usize = 8;
/// The bit of the length that announces headers. Their length follows the subject, and has no checksum.
const HAS_HEADERS: u32 = 1 << 31;
/// The bits of the sequence that mark an erased record or a tombstone.
const FLAGS: u64 = 0b11 << 62;
/// The one that marks a tombstone, which names a deleted record.
const IS_TOMBSTONE: u64 = 1 << 62;
/// A write that a crash or a full disk interrupts ends at a multiple of this.
const SECTOR: usize = 512;
/// How much of a block is read at once. After buffers for whole blocks, the allocator would keep megabytes.
const CHUNK: usize = 32 << 10;

/// One file of records.
pub(super) struct Block {
    /// Its path below the server's directory.
    pub(super) path: PathBuf,
    pub(super) stream: String,
    pub(super) size: u64,
    pub(super) modified: SystemTime,
    /// `None` on a file system that does not record it.
    pub(super) created: Option<SystemTime>,
    /// Whether the server appends to it.
    pub(super) is_last: bool,
    index: u32,
}

/// A record with the right checksum.
pub(super) struct Record<'a> {
    pub(super) seq: u64,
    pub(super) is_tombstone: bool,
    has_flags: bool,
    /// In nanoseconds since 1970.
    pub(super) time: u64,
    pub(super) subject: &'a [u8],
    pub(super) body: &'a [u8],
}

/// What a block contains.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    /// The highest sequence of its sound records. `None` if the block does not tell how far its stream was: it is compressed,
    /// or has only tombstones. The server may then have compacted the newest record away.
    pub(super) last_seq: Option<u64>,
    /// The time of its newest record that is not deleted, in nanoseconds since 1970.
    pub(super) newest: Option<u64>,
    pub(super) flaw: Option<Flaw>,
    /// Whether it is compressed. The node then sees none of its records.
    pub(super) is_unreadable: bool,
}

/// The first record that is not sound, with its position.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The file ends as it does after a crash during a write.
    Interrupted(usize),
    /// The file ends within the record, at a place where no crash leaves it.
    Cut(usize),
    /// The record has other bytes than the server wrote.
    Changed(usize),
}

/// Every block of the store, stream by stream.
pub(super) fn list(home: &Path) -> io::Result<Vec<Block>> {
    let mut blocks = Vec::new();
    for parent in [STREAMS, LOGS].map(Path::new) {
        // The server renames a stream's directory to a hidden one before it deletes it.
        for stream in names(&home.join(parent))?.into_iter().filter(|name| !name.starts_with('.')) {
            // A purge moves its last block here first. After a crash, the server finishes the purge.
            let purged = parent.join(&stream).join("__new_msgs__");
            let is_purged = names(&home.join(&purged))?.iter().any(|name| name.strip_suffix(".blk").is_some());
            let directory = if is_purged { purged } else { parent.join(&stream).join("msgs") };
            let files = names(&home.join(&directory))?;
            let mut indexes: Vec<u32> =
                files.iter().filter_map(|name| name.strip_suffix(".blk")?.parse().ok()).collect();
            indexes.sort_unstable();
            for &index in &indexes {
                let path = directory.join(format!("{index}.blk"));
                if let Some(about) = if_present(fs::metadata(home.join(&path)))? {
                    let is_last = indexes.last() == Some(&index);
                    blocks.push(Block {
                        path,
                        stream: stream.clone(),
                        size: about.len(),
                        modified: about.modified()?,
                        created: about.created().ok(),
                        is_last,
                        index,
                    });
                }
            }
        }
    }
    Ok(blocks)
}

pub(super) fn names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = if_present(fs::read_dir(directory))?.into_iter().flatten();
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort_unstable();
    Ok(names)
}

/// Turns a missing file into `None`.
pub(super) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        result => result.map(Some),
    }
}

impl Block {
    /// Verifies every record. A block that a running server has deleted meanwhile is empty.
    pub(super) fn read(&self, home: &Path) -> io::Result<Content> {
        self.read_each(home, |_| {})
    }

    /// As [`Block::read`], and shows each sound record.
    pub(super) fn read_each(&self, home: &Path, each: impl FnMut(&Record<'_>)) -> io::Result<Content> {
        let hasher = hasher(&format!("{}-{}", self.stream, self.index));
        match if_present(fs::File::open(home.join(&self.path)))? {
            Some(file) => verify(file, &hasher, each),
            None => verify(io::empty(), &hasher, each),
        }
    }

    /// Cuts the block off before its first flaw. The server must not run.
    pub(super) fn cut_at_flaw(&self, home: &Path) -> io::Result<()> {
        let Some(Flaw::Interrupted(at) | Flaw::Cut(at) | Flaw::Changed(at)) = self.read(home)?.flaw else {
            return Ok(());
        };
        let file = fs::File::options().write(true).open(home.join(&self.path))?;
        file.set_len(at as u64)?;
        file.sync_all()
    }
}

/// Adds a block whose tombstone tells the server that the stream has reached `seq`. The server must not run.
///
/// `time` is in nanoseconds since 1970. A crash leaves an empty block, which the server ignores.
pub(super) fn add_tombstone(home: &Path, blocks: &[Block], stream: &str, seq: u64, time: u64) -> io::Result<()> {
    let (directory, index) = match blocks.iter().find(|block| block.stream == stream && block.is_last) {
        Some(last) => (home.join(&last.path).with_file_name(""), last.index + 1),
        None => (home.join(STREAMS).join(stream).join("msgs"), 1),
    };
    fs::create_dir_all(&directory)?;
    let mut file = fs::File::create_new(directory.join(format!("{index}.blk")))?;
    file.write_all(&tombstone(hasher(&format!("{stream}-{index}")), seq, time))?;
    file.sync_all()?;
    fs::File::open(directory)?.sync_all()
}

fn tombstone(hasher: HighwayHasher, seq: u64, time: u64) -> Vec<u8> {
    let length = (HEAD + SUM) as u32;
    let stamp = [(seq | IS_TOMBSTONE).to_le_bytes(), time.to_le_bytes()].concat();
    let subject_length = [0, 0];
    [&length.to_le_bytes()[..], &stamp, &subject_length, &hasher.hash64(&stamp).to_le_bytes()].concat()
}

/// Whether a stream's `meta.inf` is as the server wrote it. The server ignores the stream otherwise.
pub(super) fn has_sound_settings(home: &Path, stream: &str) -> io::Result<bool> {
    Ok(sound_settings(&home.join(STREAMS), stream)?.is_some())
}

/// The `meta.inf` of a stream or a log in this directory, if it is as the server wrote it.
pub(super) fn sound_settings(parent: &Path, stream: &str) -> io::Result<Option<Vec<u8>>> {
    Ok(read_settings(parent, stream)?.map(|settings| settings.json))
}

/// Writes each `meta.sum` that a crash has left behind its `meta.inf`. The server must not run.
pub(super) fn finish_settings_updates(home: &Path) -> io::Result<()> {
    for parent in [STREAMS, LOGS].map(|parent| home.join(parent)) {
        for stream in names(&parent)? {
            let Some(Settings { json, has_old_sum: true }) = read_settings(&parent, &stream)? else { continue };
            let directory = parent.join(&stream);
            let mut sum = fs::File::create(directory.join("meta.sum.tmp"))?;
            sum.write_all(settings_sum(&stream, &json).as_bytes())?;
            sum.sync_all()?;
            fs::rename(directory.join("meta.sum.tmp"), directory.join("meta.sum"))?;
            fs::File::open(directory)?.sync_all()?;
            tracing::info!(stream, "broker_settings_update_finished");
        }
    }
    Ok(())
}

struct Settings {
    json: Vec<u8>,
    has_old_sum: bool,
}

/// The server replaces `meta.inf` and then `meta.sum`, so a crash can leave whole settings beside an older checksum. A disk
/// that changes a file does not change its time.
fn read_settings(parent: &Path, stream: &str) -> io::Result<Option<Settings>> {
    let path = |name: &str| parent.join(stream).join(name);
    let Some(json) = if_present(fs::read(path("meta.inf")))? else { return Ok(None) };
    let Some(sum) = if_present(fs::read(path("meta.sum")))? else { return Ok(None) };
    if settings_sum(stream, &json).as_bytes() == sum {
        return Ok(Some(Settings { json, has_old_sum: false }));
    }
    let written = |name: &str| fs::metadata(path(name))?.modified();
    let is_whole = serde_json::from_slice::<serde_json::Value>(&json).is_ok_and(|settings| settings["name"] == stream);
    let was_interrupted = is_whole && written("meta.inf")? > written("meta.sum")?;
    Ok(was_interrupted.then_some(Settings { json, has_old_sum: true }))
}

/// The content of a stream's `meta.sum`.
pub(super) fn settings_sum(stream: &str, settings: &[u8]) -> String {
    format!("{:016x}", hasher(stream).hash64(settings).swap_bytes())
}

pub(super) fn hasher(name: &str) -> HighwayHasher {
    let digest = Sha256::digest(name);
    HighwayHasher::new(Key(std::array::from_fn(|word| number(&digest[word * 8..][..8]))))
}

/// A little-endian number of up to 8 bytes.
pub(super) fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn verify(mut file: impl Read, hasher: &HighwayHasher, mut each: impl FnMut(&Record<'_>)) -> io::Result<Content> {
    let mut at = 0;
    let mut last_seq = 0;
    let mut has_records = false;
    let mut newest = None;
    let mut buffer = Vec::with_capacity(2 * CHUNK);
    let mut buffer_at = 0;
    let flaw = loop {
        let rest = &buffer[at - buffer_at..];
        let length = rest.get(..4).map_or(usize::MAX, |length| (number(length) & !u64::from(HAS_HEADERS)) as usize);
        let Some(record) = rest.get(..length).and_then(|record| decode(record, hasher.clone())) else {
            buffer.drain(..at - buffer_at);
            buffer_at = at;
            if file.by_ref().take(CHUNK as u64).read_to_end(&mut buffer)? > 0 {
                continue;
            }
            if at == 0 && buffer.starts_with(b"cmp") {
                return Ok(Content { is_unreadable: true, ..Content::default() });
            }
            break (!buffer.is_empty()).then(|| flaw_of(&buffer, at, length));
        };
        at += length;
        last_seq = last_seq.max(record.seq);
        has_records |= !record.is_tombstone;
        newest = newest.max((!record.has_flags).then_some(record.time));
        each(&record);
    };
    Ok(Content { last_seq: (has_records || last_seq == 0).then_some(last_seq), newest, flaw, is_unreadable: false })
}

/// What is wrong with the record of this `length`, with which the `rest` of a file begins.
fn flaw_of(rest: &[u8], at: usize, length: usize) -> Flaw {
    let size = at + rest.len();
    // After a power failure, some file systems show zeros in place of the sectors that were not written.
    let written = at + rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let has_zeros = written == at || written.next_multiple_of(SECTOR) < at.saturating_add(length).min(size);
    match rest.get(..length) {
        _ if has_zeros => Flaw::Interrupted(at),
        Some(_) => Flaw::Changed(at),
        None if size.is_multiple_of(SECTOR) || size < HEAD => Flaw::Interrupted(at),
        None => Flaw::Cut(at),
    }
}

fn decode(record: &[u8], mut hasher: HighwayHasher) -> Option<Record<'_>> {
    let (head, rest) = record.split_at_checked(HEAD)?;
    let (rest, sum) = rest.split_at_checked(rest.len().checked_sub(SUM)?)?;
    let (subject, rest) = rest.split_at_checked(number(&head[20..]) as usize)?;
    let body = if number(&head[..4]) & u64::from(HAS_HEADERS) == 0 { rest } else { rest.get(4..)? };
    for part in [&head[4..20], subject, body] {
        hasher.append(part);
    }
    let marked = number(&head[4..12]);
    let time = number(&head[12..20]);
    let seq = marked & !FLAGS;
    let is_tombstone = marked & IS_TOMBSTONE != 0;
    let has_flags = marked & FLAGS != 0;
    (hasher.finalize64() == number(sum)).then_some(Record { seq, is_tombstone, has_flags, time, subject, body })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A block that nats-server 2.15.1 wrote: the tombstone of a purge through sequence 3.
    const TOMBSTONE: &[u8] =
        b"\x1e\0\0\0\x03\0\0\0\0\0\0\x40\x5e\x42\xc8\x87\x9b\xd7\xf4\x18\0\0\x14\x43\x4b\x49\x02\x81\x2c\x1b";

    #[test]
    fn tombstone_has_the_bytes_that_the_server_writes() {
        assert_eq!(tombstone(hasher("U-2"), 3, number(&TOMBSTONE[12..20])), TOMBSTONE);
    }

    #[test]
    fn verify_reads_records_and_finds_flaws_across_chunks() {
        let read = |bytes: &[u8]| {
            let mut records = 0;
            (verify(bytes, &hasher("U-2"), |_| records += 1).unwrap().flaw, records)
        };
        let (mut many, sound) = (TOMBSTONE.repeat(5000), 2 * CHUNK / 30);
        assert_eq!(read(&many), (None, 5000));
        assert_eq!(read(&many[..2 * CHUNK]), (Some(Flaw::Interrupted(sound * 30)), sound));
        assert_eq!(read(&[b"cmp", &many[..]].concat()), (None, 0));
        many[2 * CHUNK..4 * CHUNK].fill(0);
        assert_eq!(read(&many), (Some(Flaw::Changed(sound * 30)), sound));
    }

    #[test]
    fn verify_tells_a_crash_from_damage() {
        let flaw = |bytes: &[u8]| verify(bytes, &hasher("U-2"), |_| {}).unwrap().flaw;
        let many = TOMBSTONE.repeat(20);
        assert_eq!(
            verify(&many[..], &hasher("U-2"), |_| {}).unwrap(),
            Content { last_seq: None, newest: None, flaw: None, is_unreadable: false }
        );
        assert_eq!(flaw(&many[..512]), Some(Flaw::Interrupted(510)));
        assert_eq!(flaw(&[&many[..], &[0; 100]].concat()), Some(Flaw::Interrupted(600)));
        assert_eq!(flaw(&[&many[..512], &[0; 88]].concat()), Some(Flaw::Interrupted(510)));
        assert_eq!(flaw(&many[..100]), Some(Flaw::Cut(90)));
        for byte in 30..60 {
            let mut changed = many.clone();
            changed[byte] ^= 1;
            assert!(matches!(flaw(&changed), Some(Flaw::Changed(30) | Flaw::Cut(30))), "{byte}");
        }
    }
}
