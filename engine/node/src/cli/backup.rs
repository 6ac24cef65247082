//! `crewlet backup` and `crewlet restore`.
//!
//! Uses [`crewlet_cluster::backup`] over `client`. Tests: `engine/node/tests/node/backup.rs`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use coordproto::listing::PageCursor;
use crewlet_cluster::backup::transfer::{self, Steps};
use crewlet_cluster::backup::{self, Error, cold};
use engine::env::Env;
use engine::tasks;
use nodeproto::backup::{Keys, Manifest, Page, Restored};
use reqwest::Method;
use reqwest::header::{CONTENT_TYPE, HeaderValue};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::client::{Client, CommandResult, Connection, Request, usage};
use super::exit::Exit;
use super::output::{Answer, cell, print, table, tell, time};
use crate::config;

/// How long a step is repeated while the node or its store is away, and the pause between two tries.
const STEP_WITHIN: Duration = Duration::from_secs(30);
const AGAIN_AFTER: Duration = Duration::from_millis(500);

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
Exit codes:
  0    done
  1    the backup is damaged or partial, or a file cannot be read or written
  2    invalid arguments
  3    refused: the directory or the store is not empty, a key is missing, or a restore is unfinished
  4    unknown: the node or its store did not answer, or another restore runs
  130  interrupted (143: terminated)";

#[derive(clap::Args)]
pub(crate) struct BackupArgs {
    /// A new or an empty directory
    dir: PathBuf,
    /// Checks the backup in DIR against its checksums, without a node
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Args)]
pub(crate) struct RestoreArgs {
    /// The directory of a backup
    #[arg(required_unless_present = "cold")]
    dir: Option<PathBuf>,
    /// After you put back a copy of the broker's files: the node raises the fencing tokens at its next start
    #[arg(long, value_name = "NODE_FILE", conflicts_with = "dir")]
    cold: Option<Option<PathBuf>>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `crewlet backup`.
pub(crate) async fn backup(BackupArgs { dir, verify, connection }: BackupArgs) -> CommandResult<Exit> {
    let manifest = if verify {
        let dir = dir.clone();
        tasks::blocking(move || backup::verify(&dir)).await?
    } else {
        let remote = Remote::new(&connection)?;
        let manifest = transfer::take(&remote, &dir).await?;
        remote.record(&manifest).await;
        manifest
    };
    if let Some(lacked) = &manifest.keys.lacked {
        tell!("crewlet: warning: this backup restores only with a key that was missing (key_missing): {lacked}");
    }
    print(connection.output, &Answer::from(manifest), |manifest| describe(&dir, manifest));
    Ok(Exit::Done)
}

fn describe(dir: &Path, manifest: &Manifest) -> String {
    let parts = manifest.parts.iter().filter(|part| part.records > 0);
    let rows = parts.map(|part| [part.name.clone(), part.records.to_string(), part.bytes.to_string()]);
    let parts = table(["PART", "RECORDS", "BYTES"], rows);
    let at = time(manifest.began_at);
    let dir = cell(&dir.to_string_lossy());
    let needs = &manifest.keys.needs;
    format!(
        "{parts}\n{dir} is a complete backup of {at}.\n{needs}\n\
         A restore takes back the spend and the work since {at}.\n"
    )
}

/// Runs `crewlet restore`.
pub(crate) async fn restore(RestoreArgs { dir, cold, connection }: RestoreArgs) -> CommandResult<Exit> {
    let Some(dir) = dir else { return note(cold.flatten().as_deref(), &connection) };
    let remote = Remote::new(&connection)?;
    let (manifest, restored) = transfer::restore(&remote, &remote.env, &dir).await.inspect_err(|_| {
        if remote.has_begun.load(Ordering::Relaxed) {
            tell!("  The restore is unfinished, and no node serves. Run `crewlet restore` again.");
        }
    })?;
    remote.record(&manifest).await;
    print(connection.output, &Answer::from(restored), |Restored { floor, revision, epoch, .. }| {
        let at = time(manifest.began_at);
        let records = manifest.parts.iter().map(|part| part.records).sum::<u64>();
        let active = match revision.as_ref().zip(*epoch) {
            Some((revision, epoch)) => format!("Revision {revision} is active at epoch {epoch}."),
            None => "It has no company.".to_owned(),
        };
        format!(
            "Restored {records} records of {at}. {active}\nFencing tokens go on above {floor}.\n\
             The spend and the work since {at} are taken back: budgets count less than was paid, later messages are gone, \
             and messages that waited then run again, with their tool calls.\n"
        )
    });
    Ok(Exit::Done)
}

/// Leaves the note that makes a node set the floors.
fn note(file: Option<&Path>, connection: &Connection) -> CommandResult<Exit> {
    let settings =
        config::Settings::load(file, &config::process_variable).map_err(|error| usage(&error.to_string()))?;
    settings.warn();
    let note = cold::note_of(&settings.store);
    cold::write_note(&settings.store, Env::system().wall())?;
    print(connection.output, &Answer::from(json!({"note": note.to_string_lossy()})), |_| {
        format!(
            "Wrote {}. At its next start, the node raises all fencing tokens and the configuration's epoch.\n\
             Run this for every node before you start the first one.\n",
            cell(&note.to_string_lossy())
        )
    });
    Ok(Exit::Done)
}

/// Prints the error.
impl From<Error> for Exit {
    fn from(error: Error) -> Exit {
        tell!("crewlet: {error}");
        if matches!(error, Error::Occupied(_)) { Exit::Refused } else { Exit::Failed }
    }
}

/// The steps, on a node's API.
struct Remote {
    env: Env,
    client: Client,
    /// Whether the node has answered. Before that, a wrong address is reported at once.
    has_answered: AtomicBool,
    has_begun: AtomicBool,
}

impl Remote {
    fn new(connection: &Connection) -> CommandResult<Remote> {
        let (has_answered, has_begun) = Default::default();
        Ok(Remote { env: Env::system(), client: Client::new(connection)?, has_answered, has_begun })
    }

    /// Tells the fleet that it has this backup. The command's own work is done, so a failure is only a warning.
    async fn record(&self, manifest: &Manifest) {
        if self.step(Method::PUT, "/backup-record", with_json(manifest)).await.is_err() {
            tell!("crewlet: warning: the backup is complete, but the fleet's metrics may not show its age");
        }
    }

    /// Sends a step, and repeats it through an election or a restart.
    async fn step(&self, method: Method, path: &str, request: Request<'_>) -> CommandResult<Bytes> {
        if !self.has_answered.swap(true, Ordering::Relaxed) {
            self.client.ask_text(Method::GET, "/health", Request::default()).await?;
        }
        let by = self.env.now() + STEP_WITHIN;
        loop {
            if let Some(answer) = self.client.ask_bytes(method.clone(), path, &request, self.env.now() < by).await? {
                return Ok(answer);
            }
            self.env.sleep(AGAIN_AFTER).await;
        }
    }
}

fn with_json(value: &impl Serialize) -> Request<'static> {
    let headers = [(CONTENT_TYPE, HeaderValue::from_static("application/json"))].into_iter().collect();
    Request { headers, body: serde_json::to_vec(value).expect("it has a JSON form"), query: &[] }
}

fn decode<T: DeserializeOwned>(answer: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(answer).map_err(|error| Error::Invalid(format!("the node's answer is unreadable: {error}")))
}

impl Steps for Remote {
    type Error = Exit;

    async fn page(&self, part: &str, cursor: PageCursor) -> CommandResult<(Page, Bytes)> {
        let numbers = [("after", cursor.after), ("read", cursor.read), ("counted", cursor.counted)];
        let mut query = numbers.map(|(name, number)| (name, number.to_string())).to_vec();
        query.extend(cursor.revision.map(|id| ("revision", id)));
        let request = Request { query: &query, ..Request::default() };
        let mut answer = self.step(Method::GET, &format!("/backup/{part}"), request).await?;
        let line = answer.split_to(answer.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1));
        Ok((decode(&line)?, answer))
    }

    async fn keys(&self, ids: &BTreeSet<String>) -> CommandResult<Keys> {
        Ok(decode(&self.step(Method::POST, "/backup-keys", with_json(ids)).await?)?)
    }

    async fn begin(&self, run: u64, manifest: &Manifest) -> CommandResult<()> {
        self.step(Method::PUT, &format!("/restore/{run}"), with_json(manifest)).await?;
        self.has_begun.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn fill(&self, run: u64, part: &str, offset: u64, frames: Bytes) -> CommandResult<()> {
        let request = Request { body: frames.into(), ..Request::default() };
        self.step(Method::PUT, &format!("/restore/{run}/{part}/{offset}"), request).await.map(drop)
    }

    async fn finish(&self, run: u64) -> CommandResult<Restored> {
        Ok(decode(&self.step(Method::POST, &format!("/restore/{run}/finish"), Request::default()).await?)?)
    }
}
