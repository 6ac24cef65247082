//! A node's side of a restore: checks the store and the keys, then stores the pages in their order.
//!
//! Every attempt begins with an empty store and a new floor. So it needs nothing from an earlier one, which may have had another
//! backup. Uses `hold`. Tests: `engine/node/tests/node/backup.rs`.

use base64_simd::STANDARD;
use bytes::Bytes;
use coordproto::key::Key;
use coordproto::listing::PageCursor;
use coordproto::record::config::{PointerRecord, body_key};
use coordproto::slot::{CONFIG, EPOCHS, OBJECTS, POSITIONS, Slot};
use crewlet_state::seal::backup::BackupKey;
use crewlet_state::seal::{Keyring, SealError, fleet};
use engine::store::{Bucket, WriteContent, bulk};
use futures_util::future::try_join_all;
use nodeproto::backup::marker::{Marker, Phase};
use nodeproto::backup::{BUCKETS, Manifest, REVISIONS, Restored, floor, frame, records};

use super::hold::{Found, Hold};
use super::{Buckets, Error, Site, bucket, pages, slot_of};

pub(super) async fn begin(site: &Site, run: u64, manifest: &Manifest) -> Result<(), Error> {
    manifest.check().map_err(|why| Error::Invalid(format!("the manifest: {why}")))?;
    let store = &site.fleet_store;
    let buckets = store.buckets();
    let found = Found::read(buckets).await?;
    found.check_idle(buckets, run).await?;
    let earlier = found.marker.as_ref();
    if let Some(cold) = found.unfinished().filter(|marker| marker.backup.is_none()) {
        return Err(Error::Unfinished(cold.began_at));
    }
    let mut marker = Marker {
        run,
        began_at: site.env.wall(),
        backup: Some(manifest.checksum.clone()),
        taken_at: Some(manifest.began_at),
        expected: manifest.parts.iter().map(|part| (part.name.clone(), part.records)).collect(),
        ..Marker::default()
    };
    if earlier.is_some_and(|earlier| earlier.phase == Phase::Filling) {
        marker.phase = Phase::Filling;
    }
    let mut hold = Hold::over(buckets, &found, marker);
    if hold.marker.phase == Phase::Preparing
        && let Some(data) = first_data(buckets).await?
    {
        return Err(match earlier {
            // Its process ended before it saw the data. Its marker must not stop the fleet.
            Some(earlier) if earlier.is_unfinished() => hold.give_up(None).await.map(|()| data)?,
            Some(earlier) if earlier.backup == hold.marker.backup => Error::RestoredBefore(earlier.began_at),
            Some(_) | None => data,
        });
    }
    let backup_key = backup_key(manifest)?;
    match &backup_key {
        Some(key) => check_keys(&site.keyring.trial_with(key).map_err(Error::Keys)?, manifest)?,
        None => check_keys(&site.keyring, manifest)?,
    }
    hold.marker.floor = floor::choose(site.env.wall(), manifest.ended_at, manifest.highest).map_err(Error::Clock)?;

    hold.save().await?;
    if hold.marker.phase == Phase::Preparing {
        // A write that a node has confirmed was stored before the marker. So this look finds it.
        if let Some(data) = first_data(buckets).await? {
            hold.give_up(earlier).await?;
            return Err(data);
        }
        hold.marker.phase = Phase::Filling;
        hold.save().await?;
    }
    tracing::info!(backup = manifest.checksum, taken_at = %manifest.began_at, "restore_begun");
    hold.lift().await?;
    let until = hold.renew().await?;
    let purged = BUCKETS
        .into_iter()
        .filter(|slot| ![CONFIG.name, EPOCHS.name, OBJECTS.name, POSITIONS.name].contains(&slot.name));
    let purges = Vec::from_iter(purged.map(|slot| bulk::empty(bucket(buckets, slot), 0, until)));
    try_join_all(purges).await?;
    // `objects` has the marker. Nodes watch the pauses, and a watch does not deliver a purge.
    for slot in [&OBJECTS, &POSITIONS] {
        wipe(&mut hold, slot).await?;
    }
    if let Some(key) = &backup_key {
        site.keyring.add_from_backup(key);
    }
    Ok(fleet::adopt(store.keys(), &site.keyring, manifest.keys.fleet.as_deref().map(str::as_bytes)).await?)
}

/// The refusal for a store that has data.
async fn first_data<B: Bucket>(buckets: &Buckets<B>) -> Result<Option<Error>, Error> {
    Ok(try_join_all(BUCKETS.map(|slot| first_data_in(buckets, slot))).await?.into_iter().flatten().next())
}

async fn first_data_in<B: Bucket>(buckets: &Buckets<B>, slot: &Slot) -> Result<Option<Error>, Error> {
    let mut next = Some(PageCursor::default());
    while let Some(cursor) = next {
        let entries;
        (entries, next) = bulk::page(bucket(buckets, slot), cursor).await?;
        let mut live = entries.into_iter().filter(|(_, version)| version.value.is_some());
        if let Some((key, _)) = live.find(|(key, _)| records::is_data(slot, key.as_str())) {
            return Ok(Some(Error::NotEmpty { bucket: slot.name, key: key.to_string() }));
        }
    }
    Ok(None)
}

/// The key that came with the manifest. The node keeps it through the backup's record of keys, so it needs that too.
fn backup_key(Manifest { keys, .. }: &Manifest) -> Result<Option<BackupKey>, Error> {
    let Some(text) = keys.key_file.as_ref().filter(|_| keys.fleet.is_some()) else { return Ok(None) };
    BackupKey::parse(text).map(Some).ok_or_else(|| Error::Invalid("the backup's node.db.key holds no key".to_owned()))
}

fn check_keys(keyring: &Keyring, Manifest { keys, .. }: &Manifest) -> Result<(), Error> {
    let record = keys.fleet.as_deref().map(str::as_bytes);
    fleet::check(keyring, record, keys.proofs.keys().cloned()).map_err(Error::Keys)?;
    for (id, proof) in &keys.proofs {
        let proof =
            STANDARD.decode_to_vec(proof).map_err(|_| Error::Invalid(format!("the proof of the key {id:?}")))?;
        match keyring.open(pages::PROOF, &proof) {
            // The node has shown above that it can unwrap a key that it does not have yet.
            Ok(_) | Err(SealError::MissingKey { .. }) => {}
            Err(_) => {
                return Err(Error::Keys(format!(
                    "this node's key {id:?} has other material than the key that sealed the backup. Put that key into \
                     secrets.keys on every node"
                )));
            }
        }
    }
    Ok(())
}

/// Removes what an earlier attempt has left in a bucket.
async fn wipe<B: Bucket>(hold: &mut Hold<'_, B>, slot: &Slot) -> Result<(), Error> {
    let bucket = bucket(hold.buckets, slot);
    let mut next = Some(PageCursor::default());
    while let Some(cursor) = next {
        let entries;
        (entries, next) = bulk::page(bucket, cursor).await?;
        let live = entries.into_iter().filter(|(key, at)| at.value.is_some() && records::is_copied(slot, key.as_str()));
        let removals: Vec<_> = live.map(|(key, _)| (key, WriteContent::Removal)).collect();
        hold.put(slot, &removals).await?;
    }
    Ok(())
}

pub(super) async fn fill(site: &Site, run: u64, at: (&str, u64), frames: Bytes) -> Result<(), Error> {
    let frames = frame::split(frames).map_err(Error::Invalid)?;
    Box::pin(fill_in(site, site.fleet_store.buckets(), run, at, frames)).await
}

async fn fill_in<B: Bucket>(
    site: &Site,
    buckets: &Buckets<B>,
    run: u64,
    (part, offset): (&str, u64),
    frames: Vec<frame::Frame>,
) -> Result<(), Error> {
    let mut hold = Hold::resume(buckets, run).await?;
    let filled = hold.marker.filled.get(part).copied().unwrap_or_default();
    let end = offset.saturating_add(frames.len() as u64);
    if hold.marker.expected.get(part).is_none_or(|expected| end > *expected) {
        return Err(Error::Invalid(format!("the manifest does not list {end} records of {part:?}")));
    } else if end <= filled {
        return Ok(());
    } else if offset != filled {
        return Err(Error::Invalid(format!("the page begins at record {offset} of {part}, and {filled} are stored")));
    }
    if part == EPOCHS.name {
        // An earlier release has copied its counters, and the floor is above all of them.
    } else if part != REVISIONS {
        let slot = slot_of(part)?;
        let record = |(key, value): frame::Frame| match Key::parse(&key) {
            Ok(parsed) if records::is_copied(slot, &key) => Ok((parsed, value)),
            Ok(_) | Err(_) => Err(Error::Invalid(format!("no backup has the key {key:?} in {part}"))),
        };
        let copied = frames.into_iter().map(record).collect::<Result<_, _>>()?;
        hold.restore(slot, copied).await?;
    } else if let Some(local) = &site.local {
        for frame in frames {
            hold.renew().await?;
            local.put_revision(pages::revision(frame)?).await?;
        }
    }
    hold.marker.filled.insert(part.to_owned(), end);
    hold.save().await
}

pub(super) async fn finish(site: &Site, run: u64) -> Result<Restored, Error> {
    let mut restored =
        Restored { floor: Box::pin(finish_in(site.fleet_store.buckets(), run)).await?, ..Restored::default() };
    let target = site.fleet_store.config().target().await?;
    (restored.revision, restored.epoch) = target.map(|target| (target.revision, target.epoch)).unzip();
    Ok(restored)
}

/// Returns the floor.
async fn finish_in<B: Bucket>(buckets: &Buckets<B>, run: u64) -> Result<u64, Error> {
    let mut hold = Hold::resume(buckets, run).await?;
    if !hold.marker.is_unfinished() {
        return Ok(hold.marker.floor);
    }
    for (part, expected) in &hold.marker.expected {
        let filled = hold.marker.filled.get(part).copied().unwrap_or_default();
        if filled != *expected {
            return Err(Error::Invalid(format!("only {filled} of the {expected} records of {part} are stored")));
        }
    }
    if let Some(pointer) = &hold.marker.pointer {
        let invalid = |why: String| Error::Invalid(format!("the backup's activation pointer: {why}"));
        let pointer = PointerRecord::decode(pointer.as_bytes()).map_err(|cause| invalid(cause.to_string()))?;
        let body = body_key(&pointer.revision, &pointer.attempt).map_err(|error| invalid(error.to_string()))?;
        if bucket(buckets, &CONFIG).get(&body).await?.is_none() {
            return Err(invalid(format!("the document of {} is missing", pointer.revision)));
        }
    }
    hold.finish().await?;
    Ok(hold.marker.floor)
}
