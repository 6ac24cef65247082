//! A node's side of a backup: the pages of each part, and the keys that a restore needs. Records stay as they are stored.
//!
//! Uses [`engine::store::bulk`] and [`crewlet_state::database`]. Tests: `engine/node/tests/node/backup.rs`.

use std::collections::BTreeSet;

use base64_simd::STANDARD;
use bytes::Bytes;
use coordproto::key::{Key, KeyFilter};
use coordproto::listing::PageCursor;
use coordproto::record::config::RevisionOrigin;
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::secret::SecretRecord;
use coordproto::slot::{CONFIG, OBJECTS, SECRETS, Slot};
use crewlet_state::database::{Database, Revision};
use crewlet_state::seal::{fleet, sealed_with};
use engine::store::{Bucket, bulk};
use nodeproto::backup::{Keys, Page, REVISIONS, frame, records};
use nodeproto::record::kept::{KeptRecord, copies};
use serde::{Deserialize, Serialize};

use super::{Buckets, Error, Site, bucket, gate, slot_of};

/// What the proof of a key is sealed for.
pub(super) const PROOF: &str = "backup";

/// The most revisions of a page, and the size from which it ends earlier.
const REVISIONS_MAX: u64 = 100;
const REVISIONS_BYTES: usize = 2 << 20;

/// A revision in a backup is this line of JSON, and then its sealed body.
#[derive(Serialize, Deserialize)]
struct RevisionLine {
    origin: RevisionOrigin,
    summary: String,
    parent: Option<String>,
}

pub(super) async fn page(site: &Site, part: &str, cursor: PageCursor) -> Result<(Page, Bytes), Error> {
    let mut page = Page::default();
    let mut frames = Vec::new();
    page.at = site.env.wall();
    if part != REVISIONS {
        let slot = slot_of(part)?;
        of_bucket(site.fleet_store.buckets(), slot, cursor, (&mut page, &mut frames)).await?;
    } else if let Some(local) = &site.local {
        of_revisions(local, cursor, &mut page, &mut frames).await?;
    }
    if let Some(marker) = gate::unfinished(&site.fleet_store).await? {
        return Err(Error::Unfinished(marker.began_at));
    }
    Ok((page, frames.into()))
}

async fn of_bucket<B: Bucket>(
    buckets: &Buckets<B>,
    slot: &Slot,
    cursor: PageCursor,
    (page, frames): (&mut Page, &mut Vec<u8>),
) -> Result<(), Error> {
    let entries;
    (entries, page.next) = bulk::page(bucket(buckets, slot), cursor).await?;
    for (key, version) in &entries {
        let ceiling = version.value.as_ref().map_or(0, |value| records::ceiling(slot, value));
        let epoch = if slot.name == CONFIG.name { version.revision } else { 0 };
        page.highest = page.highest.max(ceiling).max(epoch);
        if records::is_copied(slot, key.as_str()) {
            frame::put(frames, key.as_str(), version.value.as_deref()).map_err(Error::Invalid)?;
            page.records += 1;
            page.key_ids.extend(version.value.as_ref().and_then(|value| key_id(slot, key, value)));
        }
    }
    Ok(())
}

/// The key of a secret or of a document. The fleet's record of keys names those of all conversations.
fn key_id(slot: &Slot, key: &Key, value: &Bytes) -> Option<String> {
    let sealed = if slot.name == SECRETS.name {
        SecretRecord::decode(key, value).ok()?.sealed.bytes().clone()
    } else if slot.name != CONFIG.name {
        return None;
    } else if copies().selects(key.as_str()) {
        KeptRecord::decode(value).ok()?.body
    } else {
        value.clone()
    };
    sealed_with(&sealed).map(str::to_owned)
}

/// Reads the history from the newest revision back, so that an activation moves no page.
async fn of_revisions(
    local: &Database,
    mut cursor: PageCursor,
    page: &mut Page,
    frames: &mut Vec<u8>,
) -> Result<(), Error> {
    while page.records < REVISIONS_MAX && frames.len() < REVISIONS_BYTES {
        let next = match &cursor.revision {
            Some(last) => local.revision_before(last).await?,
            None => local.revisions(1, 0).await?.pop().map(|row| row.id),
        };
        let Some(next) = next else { return Ok(()) };
        // An activation may have deleted it since, as the oldest one.
        let Some(revision) = local.revision(&next).await? else { continue };
        let Revision { id, author, author_kind, source, summary, parent, created_at, body } = revision;
        let line = RevisionLine { origin: RevisionOrigin { author, author_kind, source, created_at }, summary, parent };
        let line = serde_json::to_vec(&line).expect("it has a JSON form");
        frame::put(frames, &id, Some(&[&line[..], b"\n", &body[..]].concat())).map_err(Error::Invalid)?;
        page.records += 1;
        cursor.revision = Some(id);
    }
    page.next = Some(cursor);
    Ok(())
}

/// Reads a frame of the part with the revisions.
pub(super) fn revision((id, value): frame::Frame) -> Result<Revision, Error> {
    let invalid = || Error::Invalid(format!("the revision {id} cannot be read"));
    let value = value.ok_or_else(invalid)?;
    let end = value.iter().position(|byte| *byte == b'\n').ok_or_else(invalid)?;
    let RevisionLine { origin, summary, parent } = serde_json::from_slice(&value[..end]).map_err(|_| invalid())?;
    let RevisionOrigin { author, author_kind, source, created_at } = origin;
    Ok(Revision { id, author, author_kind, source, summary, parent, created_at, body: value.slice(end + 1..) })
}

pub(super) async fn keys(site: &Site, ids: &BTreeSet<String>) -> Result<Keys, Error> {
    let mut keys = Keys::default();
    keys.fleet = fleet_keys(bucket(site.fleet_store.buckets(), &OBJECTS)).await?;
    keys.lacked = fleet::check(&site.keyring, keys.fleet.as_deref().map(str::as_bytes), ids.iter().cloned()).err();
    keys.needs = if keys.lacked.is_some() && site.keyring.active_id().is_none() {
        "A restore needs the missing key.".to_owned()
    } else if site.keyring.generated_root().is_some() {
        format!("This backup lacks its key. {}", site.keyring.needed_for_restore())
    } else {
        site.keyring.needed_for_restore()
    };
    // Only a key that the node has can seal a proof.
    for (id, keyring) in ids.iter().filter_map(|id| Some((id, site.keyring.sealing_with(id)?))) {
        keys.proofs.insert(id.clone(), STANDARD.encode_to_string(keyring.seal(PROOF, b"")?));
    }
    Ok(keys)
}

async fn fleet_keys<B: Bucket>(objects: &B) -> Result<Option<String>, Error> {
    let key = Key::parse(records::FLEET_KEYS).expect("it is made of literal bytes");
    let barrier = objects.barrier(objects.deadline()).await?.revision;
    let found = objects.since(&KeyFilter::only(&key), std::slice::from_ref(&key), barrier, objects.deadline()).await?;
    let value = found.into_iter().next().and_then(|(_, version)| version.value);
    let text = value.map(|value| String::from_utf8(value.to_vec())).transpose();
    text.map_err(|_| Error::Invalid("the fleet's record of keys is not text".to_owned()))
}
