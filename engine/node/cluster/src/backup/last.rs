//! The time of the fleet's newest complete backup. The command that took or restored a backup reports it.
//!
//! Uses the bucket `objects`. Tests: in this file, and `engine/node/tests/node/gauges.rs`.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Unknown};
use coordproto::key::Key;
use coordproto::slot::OBJECTS;
use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use engine::store::modify::{FirstRequest, ModifyStep, modify};
use engine::store::{Bucket, WriteContent};
use jiff::{SignedDuration, Timestamp};
use nodeproto::backup::last::{KEY, LastBackup};

use super::{Error, Manifest, bucket};

/// How far the clock of another node may be ahead. A later time would hide that backups have stopped.
const CLOCK_AHEAD: SignedDuration = SignedDuration::from_secs(300);

fn key() -> Key {
    Key::parse(KEY).expect("it is made of literal bytes")
}

/// Records a complete backup, unless a newer one is recorded.
pub async fn record(env: &Env, fleet_store: &FleetStore, manifest: &Manifest) -> Result<(), Error> {
    manifest.check().map_err(|why| Error::Invalid(format!("the manifest: {why}")))?;
    let mut new = LastBackup::default();
    let now = env.wall();
    new.began_at = manifest.began_at;
    if is_ahead(&new, now) {
        return Err(Error::Invalid(format!(
            "the backup began at {:.0}, and this node's clock says {now:.0}",
            new.began_at
        )));
    }
    let decide = |stored: Option<&Bytes>| {
        Ok(match stored.map(|value| LastBackup::decode(value)) {
            Some(Ok(known)) if known.began_at >= new.began_at && !is_ahead(&known, now) => ModifyStep::Keep(()),
            // The next backup repairs a record that is unreadable or from the future.
            Some(_) | None => ModifyStep::Put(WriteContent::Value(new.encode()), ()),
        })
    };
    let key = key();
    let about = ("record", KEY);
    Ok(Box::pin(modify(bucket(fleet_store.buckets(), &OBJECTS), &key, FirstRequest::Reading, about, decide)).await?)
}

/// The time since the newest complete backup began. `None` before the first.
pub async fn age(env: &Env, fleet_store: &FleetStore) -> Result<Option<Duration>, Unknown> {
    let key = key();
    let found = bucket(fleet_store.buckets(), &OBJECTS).get(&key).await?;
    let Some(value) = found.and_then(|version| version.value) else { return Ok(None) };
    let unknown = |cause| Unknown::settled("read", KEY, cause);
    let last = LastBackup::decode(&value).map_err(unknown)?;
    let now = env.wall();
    if is_ahead(&last, now) {
        return Err(unknown(Cause::Garbage("a backup from the future".into())));
    }
    Ok(Some(Duration::try_from(now.duration_since(last.began_at)).unwrap_or_default()))
}

fn is_ahead(backup: &LastBackup, now: Timestamp) -> bool {
    backup.began_at.duration_since(now) > CLOCK_AHEAD
}

#[cfg(test)]
mod tests {
    use engine::coordination;
    use engine::store::ExpectedRevision;
    use engine::store::memory::MemoryStore;
    use nodeproto::backup::{FORMAT, Part, parts, records};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn manifest(began_at: Timestamp) -> Manifest {
        let mut manifest = Manifest::default();
        (manifest.format, manifest.began_at) = (FORMAT, began_at);
        for name in parts() {
            let mut part = Part::default();
            name.clone_into(&mut part.name);
            manifest.parts.push(part);
        }
        manifest.checksum = manifest.digest();
        manifest
    }

    #[tokio::test(start_paused = true)]
    async fn record_keeps_the_newest_complete_backup() {
        let env = Env::seeded(1);
        let options =
            coordination::CoordinationOptions { node: None, prefix: "t".to_owned(), replicas: 1, lease_ttl: HOUR / 80 };
        let memory = MemoryStore::new(env.clone());
        let store = FleetStore::open(env.clone(), &memory, options).await.unwrap();
        let (fleet_store, now) = (store.clone(), env.wall());
        for refused in [Manifest::default(), manifest(now + CLOCK_AHEAD * 2)] {
            assert!(matches!(record(&env, &fleet_store, &refused).await, Err(Error::Invalid(_))));
        }
        let age_in_hours = async || age(&env, &fleet_store).await.map(|age| age.map(|age| age.as_secs() / 3600));
        assert_eq!(age_in_hours().await, Ok(None));
        for (hours, expected) in [(3, 3), (1, 1), (2, 1)] {
            record(&env, &fleet_store, &manifest(now - HOUR * hours)).await.unwrap();
            assert_eq!(age_in_hours().await, Ok(Some(expected)));
        }
        for wrong in ["x", r#"{"began_at": "9000-01-01T00:00:00Z"}"#] {
            let objects = bucket(store.buckets(), &OBJECTS);
            let _stored = objects.put(&key(), WriteContent::Value(wrong.into()), ExpectedRevision::Any).await.unwrap();
            assert!(age(&env, &fleet_store).await.is_err(), "{wrong}");
            record(&env, &fleet_store, &manifest(now)).await.unwrap();
            assert_eq!(age_in_hours().await, Ok(Some(0)));
        }
    }

    #[test]
    fn record_moves_with_a_store_and_keeps_no_restore_out() {
        assert_eq!((records::is_copied(&OBJECTS, KEY), records::is_data(&OBJECTS, KEY)), (true, false));
    }
}
