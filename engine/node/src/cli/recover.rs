//! `crewlet recover`: prepares the last member of a lost cluster, so that its next start fills a new one.
//!
//! Uses [`crewlet_cluster::broker::Survivor`]. Tests: `engine/node/tests/node/unattended/recovery.rs`.

use std::path::PathBuf;

use crewlet_cluster::backup::cold;
use crewlet_cluster::broker::{NodeBrokerError, Survivor};
use engine::broker::BrokerError;
use engine::env::Env;

use super::client::{CommandResult, usage};
use super::exit::Exit;
use super::output::{self, cell, or_dash, tell, time};
use crate::config::{self, Broker};
use crate::run::grow::EXPORT_DIRECTORY;

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
Use it only if a majority of the members has lost its data. First stop every node, and give the cluster a new name.

Exit codes:
  0    done
  1    a file cannot be read or written: run it again
  2    invalid arguments or node file
  3    refused: the node runs, the cluster has its old name, an import is unfinished, or the directory lacks the member's data";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The node file of the stopped member
    #[arg(value_name = "NODE_FILE")]
    file: PathBuf,
}

/// Runs the command.
pub(crate) async fn run(Args { file }: Args) -> CommandResult<Exit> {
    let settings =
        config::Settings::load(Some(&file), &config::process_variable).map_err(|error| usage(&error.to_string()))?;
    let Broker::Embedded(broker) = settings.broker else { return Err(usage("this node runs no broker of its own")) };
    // The store may lack most of that export, and the next start would replace the export with it.
    let export = broker.directory.as_ref().map(|directory| directory.join(EXPORT_DIRECTORY));
    if let Some(export) = export.filter(|export| export.is_dir()) {
        tell!(
            "crewlet: {} has records that the cluster has not finished importing. Start the nodes again, and follow \
             `waiting_for` in their /health",
            export.display()
        );
        return Ok(Exit::Refused);
    }
    let env = Env::system();
    let survivor = Survivor::find(&broker, &env).await.map_err(failed)?;
    // The import into the new cluster raises the floors. The note does so if the node is started alone instead.
    cold::write_note(&settings.store, env.wall())?;
    let kept = survivor.recover().map_err(failed)?;
    let written = Survivor::last_record(&kept).map_err(failed)?;
    let node = settings.node;
    let kept = cell(&kept.to_string_lossy());
    let written = or_dash(written.map(time));
    output::write(&format!(
        "{node} is ready to fill the new cluster. Its data from before stays in {kept}.\n\
         It wrote its last record at {written}. All that it had not stored by then is lost:\n  \
         later messages, secrets and revisions are gone, and budgets count less than was paid;\n  \
         messages that waited then run again, with their tool calls;\n  \
         a member that was catching up can also lack older records.\n\
         The locks that it had stored carry over until they expire, but it may lack the latest ones. Stop their holders.\n\
         Fencing tokens and epochs will continue above every earlier one.\n\
         Start this node, and all others with empty data directories. Never start a node with the old cluster's name again.\n"
    ));
    Ok(Exit::Done)
}

fn failed(error: impl Into<NodeBrokerError>) -> Exit {
    let error = error.into();
    tell!("crewlet: {error}");
    if matches!(error, NodeBrokerError::Server(BrokerError::Settings(_) | BrokerError::InUse { .. })) {
        Exit::Refused
    } else {
        Exit::Failed
    }
}
