//! Takes the scheduled backups. The duty moves on after each, so that they spread over the hosts.
//!
//! Uses [`crate::cluster::backup`]. Tests: in this file, and `engine/node/tests/node/unattended/backups.rs`.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use coordproto::answer::{Cause, Unknown};
use coordproto::fault::Kind;
use coordproto::posture::gate::Work;
use engine::tasks::blocking;

use super::{Duty, Parts};
use crate::cluster::backup::{self, Error, Site, last, transfer};
use crate::observe::metrics::node::BACKUP_INTERVAL;
use crate::support::race::unless;

/// The TTL of the duty follows the interval, within these bounds.
const TTL: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(120));

/// When a node tries again after a failure, unless the interval is shorter.
const RETRY_AFTER: Duration = Duration::from_secs(300);

/// The name of a backup, and the end of that name until it is verified. Retention deletes no other names.
const NAME: &str = "scheduled-%Y%m%dT%H%M%SZ";
const PARTIAL: &str = ".partial";

/// The ends of two more names: of a backup that needs a missing key, and of one from before the store was emptied.
const LACKS_KEY: &str = ".lacks-key";
const KEPT: &str = ".kept";

/// What a backup leaves free on its disk, which the broker may share.
const SPARED_BYTES: u64 = 256 << 20;

/// The node file's `backup`.
#[derive(Clone)]
pub(crate) struct Schedule {
    pub(crate) path: PathBuf,
    pub(crate) every: Duration,
    pub(crate) keep: usize,
}

/// Takes a backup when one is due and this node has the duty.
pub(crate) async fn run(parts: &Parts) {
    let Parts { env, faults, backups: Some((site, schedule)), .. } = parts else { return };
    let (every, is_failing) = (schedule.every, AtomicBool::new(false));
    let _shown = parts.sources.add(move |page| page.set(&BACKUP_INTERVAL, &[], every.as_secs_f64()));
    let attempt = || async {
        let failure = Box::pin(take(site, schedule)).await.err();
        if let Some(error) = &failure {
            tracing::warn!(%error, "scheduled_backup_failed");
        }
        is_failing.store(failure.is_some(), Ordering::Relaxed);
        faults.set(
            Kind::BackupFailing,
            failure.map(|error| (String::new(), format!("a scheduled backup failed: {error}"))),
        );
    };
    let work = || async {
        if !is_failing.load(Ordering::Relaxed) && until_due(site, every).await {
            attempt().await;
        }
    };
    // The next holder keeps the duty for a whole interval, so a node ends its own fault without it.
    let retries = async {
        loop {
            env.sleep(RETRY_AFTER.min(every)).await;
            if is_failing.load(Ordering::Relaxed) {
                attempt().await;
            }
        }
    };
    let duty = Duty { lease: "worker:backup", ttl: every.clamp(TTL.0, TTL.1), kind: Work::OtherDuty };
    unless(retries, duty.take(parts, work)).await;
}

/// Waits until the fleet's newest backup has this age. Returns `false` if the store does not answer.
async fn until_due(Site { env, plane, .. }: &Site, every: Duration) -> bool {
    loop {
        match last::age(env, plane).await {
            Ok(Some(age)) if age < every => env.sleep(every - age).await,
            // The next backup repairs a record that is unreadable or from the future.
            Ok(_) | Err(Unknown { cause: Cause::Garbage(_) | Cause::Undecodable(_), .. }) => return true,
            Err(error) => {
                tracing::warn!(%error, "scheduled_backup_failed");
                return false;
            }
        }
    }
}

async fn take(site: &Site, schedule: &Schedule) -> Result<(), Error> {
    let name = site.env.wall().strftime(NAME).to_string();
    let (partial, schedule) = (schedule.path.join(name.clone() + PARTIAL), schedule.clone());
    let is_first = match last::age(&site.env, &site.plane).await {
        Ok(age) => age.is_none(),
        Err(Unknown { cause: Cause::Garbage(_) | Cause::Undecodable(_), .. }) => true,
        Err(unknown) => return Err(unknown.into()),
    };
    let exported = Box::pin(transfer::take_sparing(site, &partial, SPARED_BYTES)).await;
    let manifest = blocking(move || {
        let kept = exported.and_then(|_| keep(&schedule, &name, is_first));
        // A failed attempt must not fill the disk, which the broker may share.
        let cleaned = remove(&schedule.path, PARTIAL, "", 0).map_err(Error::io(&schedule.path));
        kept.and_then(|manifest| cleaned.map(|()| manifest))
    });
    let manifest = manifest.await?;
    last::record(&site.env, &site.plane, &manifest).await?;
    tracing::info!(path = %partial.with_extension("").display(), "scheduled_backup_taken");
    Ok(())
}

/// Verifies a new backup and gives it its name. Only then do old ones leave.
fn keep(Schedule { path, keep, .. }: &Schedule, name: &str, is_first: bool) -> Result<backup::Manifest, Error> {
    let partial = path.join(format!("{name}{PARTIAL}"));
    let manifest = backup::verify(&partial)?;
    // A store that knows of no backup may have lost its data, so its backups must not displace all earlier ones.
    if is_first && let Some(newest) = names(path, "").map_err(Error::io(path))?.pop() {
        fs::rename(path.join(&newest), path.join(newest + KEPT)).map_err(Error::io(path))?;
    }
    let end = if manifest.keys.lacked.is_some() { LACKS_KEY } else { "" };
    let name = format!("{name}{end}");
    let named = fs::rename(&partial, path.join(&name)).and_then(|()| fs::File::open(path)?.sync_all());
    named.and_then(|()| remove(path, end, &name, keep - 1)).map_err(Error::io(path))?;
    Ok(manifest)
}

/// Deletes the backups whose names have this end, except `spared` and the newest `kept` others.
fn remove(directory: &Path, end: &str, spared: &str, kept: usize) -> io::Result<()> {
    let others = names(directory, end)?.into_iter().rev().filter(|name| name != spared);
    others.skip(kept).try_for_each(|name| fs::remove_dir_all(directory.join(name)))
}

/// The backups whose names have this end, the oldest first.
fn names(directory: &Path, end: &str) -> io::Result<Vec<String>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<String>>>()?;
    let shape = |name: &str| name.replace(|letter: char| letter.is_ascii_digit(), "0");
    let own = shape(&format!("{}{end}", jiff::Timestamp::UNIX_EPOCH.strftime(NAME)));
    names.retain(|name| shape(name) == own);
    names.sort_unstable();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn retention_follows_only_a_verified_backup_and_spares_it_under_any_clock() {
        let fleet = crate::testing::fleet(1);
        let site =
            Site { env: fleet.env.clone(), plane: fleet.plane("n1").await, local: None, keyring: Default::default() };
        let schedule = Schedule { path: fleet.dir.path().join("backups"), every: Duration::ZERO, keep: 1 };
        let names = || {
            std::collections::BTreeSet::from_iter(
                fs::read_dir(&schedule.path).unwrap().map(|entry| entry.unwrap().file_name()),
            )
        };
        let damaged = "scheduled-19990101T000000Z";
        for name in [
            "scheduled-29980101T000000Z",
            "scheduled-29990101T000000Z",
            "scheduled-by-hand",
            &format!("{damaged}{PARTIAL}"),
        ] {
            backup::export(&site, &schedule.path.join(name)).await.unwrap();
        }
        fs::write(schedule.path.join(format!("{damaged}{PARTIAL}/config.records")), "x").unwrap();
        let before = names();
        assert!(matches!(keep(&schedule, damaged, false), Err(Error::Damaged { .. })) && names() == before);

        take(&site, &schedule).await.unwrap();
        let left = Vec::from_iter(names());
        assert!(
            !before.contains(&left[0]) && left[1..] == ["scheduled-29990101T000000Z.kept", "scheduled-by-hand"],
            "{left:?}"
        );
        backup::verify(&schedule.path.join(&left[0])).unwrap();
    }
}
