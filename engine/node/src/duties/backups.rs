//! Takes the scheduled backups. The duty moves on after each, so that they spread over the hosts.
//!
//! Uses [`crewlet_cluster::backup`]. Tests: in this file, and `engine/node/tests/node/unattended/backups.rs`.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, io};

use coordproto::answer::{Cause, Unknown};
use crewlet_cluster::backup::{self, Error, Site, last, transfer};
use crewlet_state::observe::metrics::node::BACKUP_INTERVAL;
use crewlet_state::support::race::unless;
use engine::tasks::blocking;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use nodeproto::fault::Kind;
use nodeproto::posture::gate::Work;

use super::{Duty, Parts};

/// The TTL of the duty follows the interval, within these bounds.
const TTL: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(120));

/// When a node tries again after a failure, unless the interval is shorter.
const RETRY_AFTER: Duration = Duration::from_secs(300);

/// The name of a backup, and the end of that name until it is verified. Retention deletes no other names.
const NAME: &str = "scheduled-%Y%m%dT%H%M%SZ";
const PARTIAL: &str = ".partial";

/// The end of the name of a backup that needs a missing key.
const LACKS_KEY: &str = ".lacks-key";

/// The file in a backup that names its store. Retention deletes no backup of another store.
const ORIGIN: &str = "origin";

/// What a backup leaves free on its disk, which the broker may share.
const SPARED_BYTES: u64 = 256 << 20;

/// The node file's `backup`.
#[derive(Clone)]
pub(crate) struct Schedule {
    pub(crate) path: PathBuf,
    pub(crate) every: Duration,
    pub(crate) keep: usize,
    /// What is wrong with a `path` that was written as a URL.
    pub(crate) misplaced: Option<String>,
}

/// Takes a backup when one is due and this node has the duty.
pub(crate) async fn run(parts: &Parts) {
    let Parts { env, faults, backups: Some((site, schedule)), .. } = parts else { return };
    let every = schedule.every;
    let is_failing = AtomicBool::new(false);
    let _shown = parts.sources.add(move |page| page.set(&BACKUP_INTERVAL, &[], every.as_secs_f64()));
    let misplaced = schedule.misplaced.clone().map(|why| ("backup.path".to_owned(), why));
    faults.set(Kind::BackupFailing, misplaced.clone());
    let attempt = || async {
        let failure = Box::pin(take(site, schedule)).await.err();
        if let Some(error) = &failure {
            tracing::warn!(%error, "scheduled_backup_failed");
        }
        is_failing.store(failure.is_some(), Ordering::Relaxed);
        let failure = failure.map(|error| (String::new(), format!("a scheduled backup failed: {error}")));
        faults.set(Kind::BackupFailing, failure.into_iter().chain(misplaced.clone()));
    };
    let work = || async {
        if !is_failing.load(Ordering::Relaxed) && until_due(site, schedule).await {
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

/// Waits until the newest backup is as old as the schedule allows. Returns `false` if the store does not answer.
async fn until_due(site: &Site, schedule: &Schedule) -> bool {
    let Site { env, fleet_store, keyring, .. } = site;
    let every = schedule.every;
    loop {
        // Another backup of a lone node may lack its key, and so replaces no scheduled one.
        let age = if keyring.generated_root().is_some() {
            let directory = schedule.path.clone();
            let now = env.wall();
            Ok(blocking(move || age_of_newest(&directory, now)).await)
        } else {
            last::age(env, fleet_store).await
        };
        match age {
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

/// The age of the newest scheduled backup that is not from the future. `None` also for a directory that cannot be read,
/// because the next backup creates it or reports the cause.
fn age_of_newest(directory: &Path, now: Timestamp) -> Option<Duration> {
    let age = |backup: &PathBuf| {
        let began = DateTime::strptime(NAME, backup.file_name()?.to_str()?).ok()?;
        Duration::try_from(TimeZone::UTC.to_datetime(now).duration_since(began)).ok()
    };
    named(directory, "").ok()?.iter().rev().find_map(age)
}

async fn take(site: &Site, schedule: &Schedule) -> Result<(), Error> {
    let origin = site.fleet_store.created().await?.unwrap_or_default().as_nanosecond().to_string();
    let began = site.env.wall();
    let schedule = schedule.clone();
    let unfinished = format!(".{origin}{PARTIAL}");
    let partial = schedule.path.join(format!("{}{unfinished}", began.strftime(NAME)));
    let exported = Box::pin(transfer::take_sparing(site, &partial, SPARED_BYTES)).await;
    let kept = blocking(move || {
        let kept = exported.and_then(|_| keep(&schedule, &partial, began, &origin));
        // A failed attempt must not fill the disk, which the broker may share.
        let cleaned = named(&schedule.path, &unfinished).and_then(|all| all.iter().try_for_each(fs::remove_dir_all));
        kept.and_then(|kept| cleaned.map(|()| kept).map_err(Error::io(&schedule.path)))
    });
    let (manifest, path) = kept.await?;
    last::record(&site.env, &site.fleet_store, &manifest).await?;
    tracing::info!(path = %path.display(), "scheduled_backup_taken");
    Ok(())
}

/// Verifies a new backup and gives it its name. Only then do old ones of the same store leave.
fn keep(
    schedule: &Schedule,
    partial: &Path,
    mut time: Timestamp,
    origin: &str,
) -> Result<(backup::Manifest, PathBuf), Error> {
    let manifest = backup::verify(partial)?;
    let end = if manifest.keys.lacked.is_some() { LACKS_KEY } else { "" };
    let mut rotate = || {
        let mut own = named(&schedule.path, end)?;
        own.retain(|backup| fs::read_to_string(backup.join(ORIGIN)).is_ok_and(|its| its == origin));
        fs::write(partial.join(ORIGIN), origin)?;
        let path = loop {
            let path = schedule.path.join(format!("{}{end}", time.strftime(NAME)));
            match fs::rename(partial, &path) {
                // Another fleet has begun a backup in the same second.
                Err(_) if path.exists() => time += Duration::from_secs(1),
                renamed => break renamed.map(|()| path)?,
            }
        };
        fs::File::open(&schedule.path)?.sync_all()?;
        own.iter().rev().skip(schedule.keep - 1).try_for_each(fs::remove_dir_all).map(|()| path)
    };
    Ok((manifest, rotate().map_err(Error::io(&schedule.path))?))
}

/// The backups whose names have this end, the oldest first.
fn named(directory: &Path, end: &str) -> io::Result<Vec<PathBuf>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<String>>>()?;
    let shape = |name: &str| name.replace(|letter: char| letter.is_ascii_digit(), "0");
    let own = shape(&format!("{}{end}", Timestamp::UNIX_EPOCH.strftime(NAME)));
    names.retain(|name| shape(name) == own && name.ends_with(end));
    names.sort_unstable();
    Ok(names.iter().map(|name| directory.join(name)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_newest_finished_backup_before_now() {
        let dir = tempfile::tempdir().unwrap();
        let now = "2027-01-02T00:00:30Z".parse().unwrap();
        assert_eq!(age_of_newest(&dir.path().join("absent"), now), None);
        for name in ["20270101T000000Z", "20270102T000000Z", "20270102T000020Z.0.partial", "29990101T000000Z"] {
            fs::create_dir(dir.path().join(format!("scheduled-{name}"))).unwrap();
        }
        assert_eq!(age_of_newest(dir.path(), now), Some(Duration::from_secs(30)));
    }

    #[tokio::test]
    async fn retention_follows_only_a_verified_backup_and_spares_it_under_any_clock() {
        let fleet = crate::testing::fleet(1);
        let site = Site {
            env: fleet.env.clone(),
            fleet_store: fleet.join("n1").await,
            local: None,
            keyring: Default::default(),
        };
        let schedule =
            Schedule { path: fleet.dir.path().join("backups"), every: Duration::ZERO, keep: 1, misplaced: None };
        let names = || {
            std::collections::BTreeSet::from_iter(
                fs::read_dir(&schedule.path).unwrap().map(|entry| entry.unwrap().file_name()),
            )
        };
        let damaged = format!("scheduled-19990101T000000Z.0{PARTIAL}");
        for name in ["scheduled-29980101T000000Z", "scheduled-29990101T000000Z", "scheduled-by-hand", &damaged] {
            backup::export(&site, &schedule.path.join(name)).await.unwrap();
        }
        for (name, origin) in
            [("scheduled-29980101T000000Z", "0"), ("scheduled-29990101T000000Z", "another"), ("scheduled-by-hand", "0")]
        {
            fs::write(schedule.path.join(name).join(ORIGIN), origin).unwrap();
        }
        fs::write(schedule.path.join(format!("{damaged}/config.records")), "x").unwrap();
        let before = names();
        let refused = keep(&schedule, &schedule.path.join(damaged), Timestamp::UNIX_EPOCH, "0");
        assert!(matches!(refused, Err(Error::Damaged { .. })) && names() == before);

        take(&site, &schedule).await.unwrap();
        let left = Vec::from_iter(names());
        assert!(
            !before.contains(&left[0]) && left[1..] == ["scheduled-29990101T000000Z", "scheduled-by-hand"],
            "{left:?}"
        );
        backup::verify(&schedule.path.join(&left[0])).unwrap();
    }
}
