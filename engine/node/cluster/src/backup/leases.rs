//! Carries the leases of living clients from a lone node into its new cluster. A backup has no leases.
//!
//! Uses [`engine::store::bulk`]. Tests: in this file, and `engine/node/tests/node/members/growth.rs`.

use std::path::Path;
use std::{fs, io};

use coordproto::key::Key;
use coordproto::listing::PageCursor;
use coordproto::record::lease::LeaseRecord;
use coordproto::slot::{DUTIES, LEASES};
use engine::store::{Bucket, ExpectedRevision, WriteContent, bulk};
use engine::tasks::blocking;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{Buckets, Error, Site, bucket};

/// The file beside the export.
const FILE: &str = "leases.json";

#[derive(Serialize, Deserialize)]
struct Carried {
    is_duty: bool,
    key: String,
    written: Timestamp,
    record: LeaseRecord,
}

/// Adds the held leases to an export. Each record has its token, because its revision will change.
///
/// Call it while no client reaches the store.
pub async fn export(site: &Site, dir: &Path) -> Result<(), Error> {
    let held = site.retried(|| Box::pin(read(site.fleet_store.buckets()))).await?;
    let path = dir.join(FILE);
    let dir = dir.to_owned();
    let write = move || {
        fs::write(dir.join(FILE), serde_json::to_vec(&held)?)?;
        [dir.join(FILE), dir].iter().try_for_each(|path| fs::File::open(path)?.sync_all())
    };
    blocking(write).await.map_err(Error::io(&path))
}

async fn read<B: Bucket>(buckets: &Buckets<B>) -> Result<Vec<Carried>, Error> {
    let mut held = Vec::new();
    for (slot, is_duty) in [(&LEASES, false), (&DUTIES, true)] {
        let mut next = Some(PageCursor::default());
        while let Some(cursor) = next {
            let entries;
            (entries, next) = bulk::page(bucket(buckets, slot), cursor).await?;
            held.extend(entries.into_iter().filter_map(|(key, version)| {
                // No holder has written a record that does not decode.
                let Ok(Some(record)) = LeaseRecord::of(&version) else { return None };
                // The members of a group claim their shards again.
                (record.owner.is_some() && !key.has_prefix()).then(|| Carried {
                    is_duty,
                    key: key.to_string(),
                    written: version.written,
                    record,
                })
            }));
        }
    }
    Ok(held)
}

/// Stores the leases that have not expired. Each then lasts a whole TTL, as after a renewal. It can be repeated.
pub async fn import(site: &Site, dir: &Path) -> Result<(), Error> {
    let path = dir.join(FILE);
    let held: Vec<Carried> = match fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)) {
        // An export that release 0.3.0 has left on the disk has no leases.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(Error::io(&path))?,
    };
    for Carried { is_duty, key, written, record } in held {
        if site.env.wall().duration_since(written).as_millis() <= record.ttl_ms.into() {
            let key = Key::parse(&key).map_err(|_| Error::Invalid(format!("{FILE} has the key {key:?}")))?;
            let slot = if is_duty { &DUTIES } else { &LEASES };
            let value = WriteContent::Value(record.encode());
            // A conflict is with an earlier attempt.
            let _stored =
                Box::pin(bucket(site.fleet_store.buckets(), slot).put(&key, value, ExpectedRevision::At(0))).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use engine::Acquire;
    use serde_json::json;

    use super::*;
    use crate::testing;

    const TTL: Duration = Duration::from_secs(30);

    async fn site(fleet: &testing::Fleet) -> Site {
        Site { env: fleet.env.clone(), fleet_store: fleet.join("n1").await, local: None, keyring: Default::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn lease_that_was_never_renewed_keeps_its_token_under_a_new_revision() {
        let source = testing::fleet(1);
        let target = testing::fleet(2);
        let holder = source.join("a").await;
        let Acquire::Held(lease) = holder.acquire("lock:job", 100 * TTL).await.unwrap() else { panic!("it is free") };
        export(&site(&source).await, source.dir.path()).await.unwrap();
        let reader = target.join("b").await;
        reader.wait_for("lock:other", TTL).await.unwrap().release().await.unwrap();
        import(&site(&target).await, source.dir.path()).await.unwrap();
        assert_eq!(reader.holder("lock:job").await.unwrap().unwrap().epoch, lease.token());
    }

    /// Such a seat had its token only in its counter. The lock's token comes from a restore with a fast clock.
    #[tokio::test(start_paused = true)]
    async fn export_of_an_earlier_release_stays_held_and_later_tokens_are_higher() {
        const TOKEN: u64 = 1 << 52;
        let fleet = testing::fleet(1);
        let lock = json!({"resource": "lock:job", "owner": "a:1", "epoch": TOKEN, "ttl_ms": 45_000, "protocol": 4});
        let seat = json!({"resource": "seat:ada", "owner": "a:1", "ttl_ms": 45_000, "protocol": 4, "preferred": "a"});
        let written = fleet.env.wall();
        let file = json!([
            {"is_duty": true, "key": "lock.job", "written": written, "record": lock},
            {"is_duty": false, "key": "seat.ada", "written": written, "record": seat},
        ]);
        fs::write(fleet.dir.path().join(FILE), file.to_string()).unwrap();
        import(&site(&fleet).await, fleet.dir.path()).await.unwrap();

        let next = fleet.join("b").await;
        assert_eq!(next.holder("lock:job").await.unwrap().unwrap().epoch, TOKEN);
        for name in ["lock:job", "seat:ada"] {
            assert!(matches!(next.acquire(name, TTL).await.unwrap(), Acquire::Refused(_)), "{name}");
        }
        assert!(next.wait_for("lock:job", TTL).await.unwrap().token() > TOKEN);
    }
}
