//! Moves a backup between a directory and a node, one page at a time.
//!
//! Uses `files`. Tests: `engine/node/tests/node/backup.rs`.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use coordproto::backup::{Cursor, FORMAT, Keys, Manifest, Page, Restored, frame, parts};
use engine::env::Env;
use engine::tasks::blocking;

use super::files::{self, Reader, Writer};
use super::{Error, Site};

/// The steps of a backup and of a restore. Each may be repeated after an unknown result.
pub(crate) trait Steps {
    /// Why a step failed.
    type Error: From<Error>;

    /// A page of a part, and its frames.
    async fn page(&self, part: &str, cursor: Cursor) -> Result<(Page, Bytes), Self::Error>;

    /// What opens the records, for which the pages named the keys `ids`.
    async fn keys(&self, ids: &BTreeSet<String>) -> Result<Keys, Self::Error>;

    /// Begins the attempt `run`: sets the marker and the floors.
    async fn begin(&self, run: u64, manifest: &Manifest) -> Result<(), Self::Error>;

    /// Stores the frames of a part that follow its first `offset` records.
    async fn fill(&self, run: u64, part: &str, offset: u64, frames: Bytes) -> Result<(), Self::Error>;

    /// Writes the activation pointer, and ends the restore.
    async fn finish(&self, run: u64) -> Result<Restored, Self::Error>;
}

impl Steps for Site {
    type Error = Error;

    async fn page(&self, part: &str, cursor: Cursor) -> Result<(Page, Bytes), Error> {
        Box::pin(super::pages::page(self, part, cursor)).await
    }

    async fn keys(&self, ids: &BTreeSet<String>) -> Result<Keys, Error> {
        Box::pin(super::pages::keys(self, ids)).await
    }

    async fn begin(&self, run: u64, manifest: &Manifest) -> Result<(), Error> {
        Box::pin(super::fill::begin(self, run, manifest)).await
    }

    async fn fill(&self, run: u64, part: &str, offset: u64, frames: Bytes) -> Result<(), Error> {
        Box::pin(super::fill::fill(self, run, (part, offset), frames)).await
    }

    async fn finish(&self, run: u64) -> Result<Restored, Error> {
        Box::pin(super::fill::finish(self, run)).await
    }
}

/// Takes a backup. Without its manifest, the directory is not one.
pub(crate) async fn take<N: Steps>(node: &N, dir: &Path) -> Result<Manifest, N::Error> {
    let owned = dir.to_owned();
    blocking(move || files::prepare(&owned)).await?;
    let (mut manifest, mut ids, mut began_at) = (Manifest::default(), BTreeSet::new(), None);
    for part in parts() {
        let (mut writer, mut next) = (None, Some(Cursor::default()));
        while let Some(cursor) = next {
            let (page, frames) = node.page(part, cursor).await?;
            let records = frame::split(frames.clone()).map_err(Error::Invalid)?.len() as u64;
            if records != page.records {
                return Err(
                    Error::Invalid(format!("a page of {part} has {records} of {} records", page.records)).into()
                );
            }
            (manifest.began_at, manifest.ended_at) = (*began_at.get_or_insert(page.at), page.at);
            manifest.highest = manifest.highest.max(page.highest);
            ids.extend(page.key_ids);
            next = page.next;
            // The file begins with the first page, so that a node that refuses leaves the directory empty.
            let (dir, open) = (dir.to_owned(), writer.take());
            let append = move || {
                let mut writer = open.map_or_else(|| Writer::create(&dir, part), Ok)?;
                writer.append(&frames, records).map(|()| writer)
            };
            writer = Some(blocking(append).await?);
        }
        let writer = writer.expect("a part has a first page");
        manifest.parts.push(blocking(move || writer.close()).await?);
    }
    (manifest.format, manifest.keys) = (FORMAT, node.keys(&ids).await?);
    manifest.checksum = manifest.digest();
    let dir = dir.to_owned();
    Ok(blocking(move || files::complete(&dir, &manifest).map(|()| manifest)).await?)
}

/// Verifies a backup, and restores it.
pub(crate) async fn restore<N: Steps>(node: &N, env: &Env, dir: &Path) -> Result<(Manifest, Restored), N::Error> {
    let owned = dir.to_owned();
    let manifest = blocking(move || files::verify(&owned)).await?;
    // Every reader of JSON is exact up to 2^53.
    let run = env.random() >> 11;
    node.begin(run, &manifest).await?;
    for part in &manifest.parts {
        let (dir, listed) = (dir.to_owned(), part.clone());
        // The reader checks the file again, so one that changed since leaves the restore unfinished.
        let mut reader = blocking(move || Reader::open(&dir, &listed)).await?;
        loop {
            let page;
            (page, reader) = blocking(move || (reader.page(), reader)).await;
            let Some((offset, frames)) = page? else { break };
            node.fill(run, &part.name, offset, frames).await?;
        }
    }
    let restored = node.finish(run).await?;
    Ok((manifest, restored))
}
