//! Moves a backup between a directory and a node, one page at a time.
//!
//! Uses `files`. Tests: in this file, and `engine/node/tests/node/backup.rs`.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use coordproto::listing::PageCursor;
use coordproto::record::charge;
use coordproto::slot::LEDGER;
use crewlet_state::seal::source;
use engine::backoff::Backoff;
use engine::env::Env;
use engine::tasks::blocking;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use nodeproto::backup::{FORMAT, Keys, Manifest, Page, Restored, frame, parts};

use super::files::{self, Reader, Writer};
use super::{Error, Site};

/// Longer than an election.
const PAGE_RETRIED_FOR: Duration = Duration::from_secs(60);

/// The steps of a backup and of a restore. Each may be repeated after an unknown result.
#[expect(async_fn_in_trait, reason = "each caller knows the implementing type, and so whether the futures are `Send`")]
pub trait Steps {
    /// Why a step failed.
    type Error: From<Error>;

    /// A page of a part, and its frames.
    async fn page(&self, part: &str, cursor: PageCursor) -> Result<(Page, Bytes), Self::Error>;

    /// What opens the records, for which the pages named the keys `ids`.
    async fn keys(&self, ids: &BTreeSet<String>) -> Result<Keys, Self::Error>;

    /// Begins the attempt `run`: sets the marker and the floors.
    async fn begin(&self, run: u64, manifest: &Manifest) -> Result<(), Self::Error>;

    /// Stores the frames of a part that follow its first `offset` records.
    async fn fill(&self, run: u64, part: &str, offset: u64, frames: Bytes) -> Result<(), Self::Error>;

    /// Writes the activation pointer, and ends the restore.
    async fn finish(&self, run: u64) -> Result<Restored, Self::Error>;
}

impl Site {
    /// One attempt at [`Steps::page`], for a client that repeats it.
    pub async fn try_page(&self, part: &str, cursor: PageCursor) -> Result<(Page, Bytes), Error> {
        Box::pin(super::pages::page(self, part, cursor)).await
    }

    /// The text of the key file that belongs in a backup. It opens every secret, so only an operator and the node may have it.
    pub fn key_file(&self) -> Option<String> {
        self.keyring.generated_root().map(|key| source::lines(&key).to_string())
    }

    /// One attempt at [`Steps::keys`], for a client that repeats it. It leaves out the [key file](Site::key_file).
    pub async fn try_keys(&self, ids: &BTreeSet<String>) -> Result<Keys, Error> {
        Box::pin(super::pages::keys(self, ids)).await
    }

    /// One attempt at [`Steps::fill`], for a client that repeats it.
    pub async fn try_fill(&self, run: u64, part: &str, offset: u64, frames: Bytes) -> Result<(), Error> {
        Box::pin(super::fill::fill(self, run, (part, offset), frames)).await
    }

    /// One attempt at [`Steps::finish`], for a client that repeats it.
    pub async fn try_finish(&self, run: u64) -> Result<Restored, Error> {
        Box::pin(super::fill::finish(self, run)).await
    }

    /// Repeats a step while its result is unknown. An error makes the whole copy begin again.
    pub(super) async fn retried<'a, T>(&self, step: impl Fn() -> BoxFuture<'a, Result<T, Error>>) -> Result<T, Error> {
        let by = self.env.now() + PAGE_RETRIED_FOR;
        let mut retry = Backoff::default();
        loop {
            match step().await {
                Err(error @ Error::Store(_)) if error.is_retriable() && self.env.now() < by => {}
                result => return result,
            }
            retry.wait(&self.env).await;
        }
    }
}

impl Steps for Site {
    type Error = Error;

    async fn page(&self, part: &str, cursor: PageCursor) -> Result<(Page, Bytes), Error> {
        self.retried(|| Box::pin(self.try_page(part, cursor.clone()))).await
    }

    async fn keys(&self, ids: &BTreeSet<String>) -> Result<Keys, Error> {
        let mut keys = self.retried(|| Box::pin(self.try_keys(ids))).await?;
        keys.key_file = self.key_file();
        Ok(keys)
    }

    async fn begin(&self, run: u64, manifest: &Manifest) -> Result<(), Error> {
        Box::pin(super::fill::begin(self, run, manifest)).await
    }

    async fn fill(&self, run: u64, part: &str, offset: u64, frames: Bytes) -> Result<(), Error> {
        self.retried(|| Box::pin(self.try_fill(run, part, offset, frames.clone()))).await
    }

    async fn finish(&self, run: u64) -> Result<Restored, Error> {
        self.retried(|| Box::pin(self.try_finish(run))).await
    }
}

/// Takes a backup. Without its manifest, the directory is not one.
pub async fn take<N: Steps>(node: &N, dir: &Path) -> Result<Manifest, N::Error> {
    take_sparing(node, dir, 0).await
}

/// As [`take`], but it fails when the disk has less than `spared` bytes free.
pub async fn take_sparing<N: Steps>(node: &N, dir: &Path, spared: u64) -> Result<Manifest, N::Error> {
    let owned = dir.to_owned();
    blocking(move || files::prepare(&owned)).await?;
    let mut copy = Copying { node, dir, spared, manifest: Manifest::default(), ids: BTreeSet::new(), began_at: None };
    let mut copied = Vec::new();
    for part in parts() {
        copied.push((part, copy.pages(part, None).await?));
    }
    for (part, mut copied) in copied {
        if part == LEDGER.name {
            // A charge writes its id before its tokens. So this finds the id of every charge that the copied budgets have.
            copied = copy.pages(part, Some(copied)).await?;
        }
        copy.manifest.parts.push(blocking(move || copied.writer.close()).await?);
    }
    let Copying { mut manifest, ids, .. } = copy;
    (manifest.format, manifest.keys) = (FORMAT, node.keys(&ids).await?);
    let dir = dir.to_owned();
    let complete = move || {
        files::store_key(&dir, &mut manifest.keys)?;
        manifest.checksum = manifest.digest();
        files::complete(&dir, &manifest).map(|()| manifest)
    };
    Ok(blocking(complete).await?)
}

/// A backup under way.
struct Copying<'a, N> {
    node: &'a N,
    dir: &'a Path,
    spared: u64,
    manifest: Manifest,
    ids: BTreeSet<String>,
    began_at: Option<Timestamp>,
}

/// The open file of a part, the cursor of its last page, and the charges on that page.
struct Copied {
    writer: Writer,
    last: PageCursor,
    charges: BTreeSet<frame::Frame>,
}

impl<N: Steps> Copying<'_, N> {
    /// Copies a part. After an `earlier` copy, it adds only the records of newer charges.
    async fn pages(&mut self, part: &'static str, earlier: Option<Copied>) -> Result<Copied, N::Error> {
        let (mut open, mut cursor, known) = match earlier {
            Some(Copied { writer, last, charges }) => (Some(writer), last, Some(charges)),
            None => (None, PageCursor::default(), None),
        };
        loop {
            let (page, mut frames) = self.node.page(part, cursor.clone()).await?;
            let all = frame::split(frames.clone()).map_err(Error::Invalid)?;
            let mut records = all.len() as u64;
            if records != page.records {
                return Err(
                    Error::Invalid(format!("a page of {part} has {records} of {} records", page.records)).into()
                );
            }
            let charges: Vec<_> = all.into_iter().filter(|(key, _)| charge::is_key(key)).collect();
            if let Some(known) = &known {
                let newer = Vec::from_iter(charges.iter().filter(|one| !known.contains(one)));
                let mut bytes = Vec::new();
                for (key, value) in &newer {
                    frame::put(&mut bytes, key, value.as_deref()).map_err(Error::Invalid)?;
                }
                frames = bytes.into();
                records = newer.len() as u64;
            }
            self.manifest.began_at = *self.began_at.get_or_insert(page.at);
            self.manifest.ended_at = page.at;
            self.manifest.highest = self.manifest.highest.max(page.highest);
            self.ids.extend(page.key_ids);
            // The file begins with the first page, so that a node that refuses leaves the directory empty.
            let dir = self.dir.to_owned();
            let spared = self.spared;
            let append = move || {
                files::check_space(&dir, spared)?;
                let mut writer = open.map_or_else(|| Writer::create(&dir, part), Ok)?;
                writer.append(&frames, records).map(|()| writer)
            };
            let writer = blocking(append).await?;
            let Some(next) = page.next else {
                return Ok(Copied { writer, last: cursor, charges: charges.into_iter().collect() });
            };
            open = Some(writer);
            cursor = next;
        }
    }
}

/// Verifies a backup, and restores it.
pub async fn restore<N: Steps>(node: &N, env: &Env, dir: &Path) -> Result<(Manifest, Restored), N::Error> {
    let owned = dir.to_owned();
    let read = move || {
        let mut manifest = files::verify(&owned)?;
        manifest.keys.key_file = files::read_key(&owned, &manifest.keys)?;
        Ok::<_, Error>(manifest)
    };
    let mut manifest = blocking(read).await?;
    // Every reader of JSON is exact up to 2^53.
    let run = env.random() >> 11;
    node.begin(run, &manifest).await?;
    manifest.keys.key_file = None;
    for part in &manifest.parts {
        let dir = dir.to_owned();
        let listed = part.clone();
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

#[cfg(test)]
mod tests {
    use coordproto::record::charge::ChargeRecord;

    use super::*;
    use crate::testing::{self};

    /// A node on which a charge and a turn end just before the budgets are copied.
    struct Busy(Site, crewlet_state::fleet_store::FleetStore);

    async fn charge(store: &crewlet_state::fleet_store::FleetStore, id: &str) {
        store.ledger().note_charge(id, &ChargeRecord::begun("attempt".to_owned(), None, 1)).await.unwrap();
    }

    impl Steps for Busy {
        type Error = Error;

        async fn page(&self, part: &str, cursor: PageCursor) -> Result<(Page, Bytes), Error> {
            if part == "budgets" {
                charge(&self.1, "late").await;
                self.1.ledger().record("ada", "a", "done", self.1.now()).await.unwrap();
            }
            self.0.page(part, cursor).await
        }

        async fn keys(&self, ids: &BTreeSet<String>) -> Result<Keys, Error> {
            self.0.keys(ids).await
        }

        async fn begin(&self, run: u64, manifest: &Manifest) -> Result<(), Error> {
            self.0.begin(run, manifest).await
        }

        async fn fill(&self, run: u64, part: &str, offset: u64, frames: Bytes) -> Result<(), Error> {
            self.0.fill(run, part, offset, frames).await
        }

        async fn finish(&self, run: u64) -> Result<Restored, Error> {
            self.0.finish(run).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn page_without_an_answer_is_read_again() {
        use engine::store::faulty::Fault;
        let fleet = testing::fleet(1);
        let site = Site {
            env: fleet.env.clone(),
            fleet_store: fleet.join("n1").await,
            local: None,
            keyring: Default::default(),
        };
        let (env, healed) = (fleet.env.clone(), fleet.env.now() + PAGE_RETRIED_FOR / 2);
        fleet.store.choose(move |_| if env.now() < healed { Fault::DropRequest } else { Fault::None });
        assert!(site.try_page(LEDGER.name, PageCursor::default()).await.unwrap_err().is_retriable());
        site.page(LEDGER.name, PageCursor::default()).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn import_repeats_only_the_step_without_an_answer() {
        use engine::store::faulty::Fault;

        let (source, target) = (testing::fleet(1), testing::fleet(2));
        let site =
            |env: &Env, fleet_store| Site { env: env.clone(), fleet_store, local: None, keyring: Default::default() };
        let (from, to) = (site(&source.env, source.join("n1").await), site(&target.env, target.join("n1").await));
        charge(&source.join("n2").await, "a").await;
        let manifest = take(&from, source.dir.path()).await.unwrap();
        let elect = || {
            let (env, healed) = (target.env.clone(), target.env.now() + PAGE_RETRIED_FOR / 4);
            target.store.choose(move |_| if env.now() < healed { Fault::DropRequest } else { Fault::None });
        };
        to.begin(1, &manifest).await.unwrap();
        for part in &manifest.parts {
            if let Some((offset, frames)) = Reader::open(source.dir.path(), part).unwrap().page().unwrap() {
                elect();
                to.fill(1, &part.name, offset, frames).await.unwrap();
            }
        }
        elect();
        to.finish(1).await.unwrap();
        assert_eq!(to.page(LEDGER.name, PageCursor::default()).await.unwrap().0.records, 1);
    }

    #[tokio::test]
    async fn backup_has_the_id_of_a_charge_between_the_copies_of_ledger_and_budgets() {
        let fleet = testing::fleet(1);
        let site = Site {
            env: fleet.env.clone(),
            fleet_store: fleet.join("n1").await,
            local: None,
            keyring: crewlet_state::seal::Keyring::default(),
        };
        let node = Busy(site, fleet.join("n2").await);
        charge(&node.1, "early").await;
        let full = take_sparing(&node, fleet.dir.path(), u64::MAX).await.unwrap_err();
        assert!(full.to_string().contains("are free"), "{full}");
        take(&node, fleet.dir.path()).await.unwrap();
        files::verify(fleet.dir.path()).unwrap();
        let frames = frame::split(std::fs::read(fleet.dir.path().join("ledger.records")).unwrap().into()).unwrap();
        assert_eq!(Vec::from_iter(frames.iter().map(|(key, _)| key)), ["charge.early", "charge.late"]);
    }
}
