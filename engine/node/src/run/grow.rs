//! How the records of a node that ran alone reach its new cluster.
//!
//! The node exports them, moves its old data aside, joins, and imports them. The other nodes wait meanwhile. The next
//! start continues after a crash at any step: see `docs/internals/cluster.md`.
//!
//! Uses [`crewlet_cluster::backup`] and [`LoneData`]. Tests: `engine/node/tests/node/members.rs`.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crewlet_cluster::backup::{self, Site};
use crewlet_cluster::broker::{Joining, LoneData, NodeBroker, NodeBrokerError, NodeSettings};
use crewlet_state::fleet_store::FleetStore;
use engine::backoff::Backoff;
use engine::tasks;
use futures_util::future::TryFutureExt;

use super::join::FleetJoiner;
use super::{RunError, report_waiting_for};
use crate::http::Api;

/// The subdirectory of the broker's directory with the export, until the cluster has it.
pub(crate) const EXPORT_DIRECTORY: &str = "growing";

impl FleetJoiner<'_> {
    /// Exports the records of a lone node that now has a cluster.
    /// Returns the export that the cluster still lacks, if any.
    pub(super) async fn pack(&self, settings: &NodeSettings, api: &Api) -> Result<Option<PathBuf>, RunError> {
        let (Some(directory), Some(_)) = (&settings.directory, &settings.cluster) else { return Ok(None) };
        let export = directory.join(EXPORT_DIRECTORY);
        if let Some(data) = LoneData::find(settings).await? {
            if let Some(alone) = data.settings() {
                let server = self.start(alone.clone(), Joining::default(), api).await?;
                let fleet_store = self.connect(server.access(), None, api).await?;
                report_waiting_for(api, "the export of the records that it kept alone");
                let site = self.site(fleet_store);
                let mut retry = Backoff::default();
                loop {
                    // The node may have run alone again since an earlier export.
                    remove(&export).await.map_err(|error| failed(directory, &error))?;
                    let exported = backup::export(&site, &export).and_then(|_| backup::leases::export(&site, &export));
                    match self.deadline.excluding(Box::pin(exported)).await {
                        Ok(()) => break,
                        Err(error) if !error.is_retriable() || self.deadline.is_over() => {
                            return Err(failed(directory, &error));
                        }
                        Err(error) => tracing::warn!(%error, "lone_records_export_retried"),
                    }
                    retry.wait(self.env).await;
                }
                drop(site);
                server.stop().await?;
            }
            data.set_aside(self.env).await?;
            tracing::info!(kept = %directory.join(LoneData::ASIDE).display(), "lone_records_exported");
        }
        if !export.try_exists().map_err(|error| failed(directory, &error))? {
            return Ok(None);
        }
        if LoneData::was_used_aside(directory)? {
            let aside = directory.join(LoneData::ASIDE);
            let aside = aside.display();
            let export = export.display();
            let why = format!(
                "a node has run on {aside} since the export. To bring its records, set stream.store_dir to {aside}. \
                 To join without them, delete {export}"
            );
            return Err(failed(directory, &why));
        }
        Ok(Some(export))
    }

    /// Imports the export into the cluster, and lets the other members go on.
    pub(super) async fn unpack(
        &self,
        export: &Path,
        server: &NodeBroker,
        fleet_store: FleetStore,
        api: &Api,
    ) -> Result<(), RunError> {
        let directory = server.directory();
        let site = self.site(fleet_store);
        let mut retry = Backoff::default();
        let aside = directory.join(LoneData::ASIDE);
        report_waiting_for(api, "the import of the records that it kept alone");
        loop {
            let imported = backup::leases::import(&site, export).and_then(|()| backup::import(&site, export));
            let Err(error) = self.deadline.excluding(Box::pin(imported)).await else { break };
            if !error.is_retriable() || self.deadline.is_over() {
                let aside = aside.display();
                let export = export.display();
                let mut why =
                    format!("{error}. To run alone again, set stream.store_dir to {aside}, without stream.cluster");
                if matches!(error, backup::Error::NotEmpty { .. }) {
                    why += &format!(". To join without these records, delete {export}");
                }
                return Err(failed(directory, &why));
            }
            tracing::warn!(%error, "lone_records_import_retried");
            retry.wait(self.env).await;
        }
        // The rename ends the growth. A half-deleted export would look like a damaged one.
        let done = aside.join(EXPORT_DIRECTORY);
        let ended = fs::create_dir_all(&aside).and_then(|()| fs::rename(export, &done));
        ended.and_then(|()| fs::File::open(directory)?.sync_all()).map_err(|error| failed(directory, &error))?;
        server.data_delivered();
        tracing::info!(kept = %aside.display(), "lone_records_imported");
        remove(&done).await.map_err(|error| failed(directory, &error))
    }

    fn site(&self, fleet_store: FleetStore) -> Site {
        Site { env: self.env.clone(), fleet_store, local: None, keyring: self.keyring.clone() }
    }
}

/// The error of a node with an `export` that finds `others` with one. Each would wait for the other.
pub(super) fn second_export(export: &Path, others: &str) -> RunError {
    let why = format!(
        "{others} also ran alone, and a cluster takes the records of one node. On each node whose records you do not \
         need, delete {EXPORT_DIRECTORY}/ in its stream.store_dir. Then start the nodes again"
    );
    failed(export.parent().unwrap_or(export), &why)
}

/// Replaces the advice to use another directory, if this one has records that no cluster has yet.
pub(super) fn name_unfinished(error: RunError) -> RunError {
    match &error {
        RunError::Broker(NodeBrokerError::OtherOwner { path, written, asked })
            if path.join(EXPORT_DIRECTORY).is_dir() =>
        {
            let why = format!(
                "it began to join as {written}, and is now {asked}. Undo that change of the node file, or set \
                 stream.store_dir to {}, which has the records",
                path.join(LoneData::ASIDE).display()
            );
            failed(path, &why)
        }
        _ => error,
    }
}

async fn remove(directory: &Path) -> io::Result<()> {
    let directory = directory.to_owned();
    match tasks::blocking(move || fs::remove_dir_all(directory)).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn failed(directory: &Path, why: &dyn std::fmt::Display) -> RunError {
    NodeBrokerError::Growth { path: directory.to_owned(), why: why.to_string() }.into()
}
