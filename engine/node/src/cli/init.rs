//! `crewlet init`: the files of a new cluster, of a further node, and new certificates.
//!
//! Uses [`crewlet_cluster::setup`]. Tests: `engine/node/tests/node/unattended/init.rs`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crewlet_cluster::certificates::{has_only_leaves, read_credentials};
use crewlet_cluster::setup::{Error, Host, Setup};
use engine::broker::JoinCredential;
use engine::env::Env;

use super::client::{CommandResult, usage};
use super::exit::Exit;
use super::output::{self, cell, tell, time};
use super::values::{count, duration};

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
A node is ID=HOST or ID=HOST:PORT, with the port of its broker, 6222 by default. Further names for its certificate follow after commas.

Exit codes:
  0    done
  1    a file cannot be read or written
  2    invalid arguments
  3    refused: the directory is not empty

Examples:
  crewlet init fleet n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --client-port 4222
  crewlet init fleet --add w1=10.0.0.4,w1.example.com
  crewlet init fleet --renew";

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("action").required(true)))]
pub(crate) struct Args {
    /// The directory with one subdirectory for each node, and one for the operator
    dir: PathBuf,
    /// The three or five members of a new cluster
    #[arg(group = "action", value_name = "ID=HOST")]
    members: Vec<Host>,
    /// Adds a node with the settings of the first member's file. It is a member if that file lists it
    #[arg(long, group = "action", value_name = "ID=HOST")]
    add: Option<Host>,
    /// Forgets a node, so that its address is free. Its files move into the operator's directory
    #[arg(long, group = "action", value_name = "ID", conflicts_with = "valid_for")]
    remove: Option<String>,
    /// Issues a new certificate for each node
    #[arg(long, group = "action")]
    renew: bool,
    /// Gives the cluster a new name in each node file, before `crewlet recover`
    #[arg(long, group = "action", value_name = "NAME", conflicts_with = "valid_for")]
    rename: Option<String>,
    /// The name of a new cluster
    #[arg(long, default_value = "fleet", conflicts_with_all = ["add", "remove", "renew", "rename"])]
    name: String,
    /// The port of each node's API
    #[arg(long, default_value_t = 8080, value_name = "PORT", value_parser = count::<u16, 1, 65535>)]
    #[arg(conflicts_with_all = ["add", "remove", "renew", "rename"])]
    api_port: u16,
    /// Lets the members listen for client nodes on this port, usually 4222, and makes a join credential
    #[arg(long, value_name = "PORT", value_parser = count::<u16, 1, 65535>)]
    #[arg(conflicts_with_all = ["add", "remove", "renew", "rename"])]
    client_port: Option<u16>,
    /// How long the nodes' certificates last
    #[arg(long, default_value = "730d", value_name = "TIME", value_parser = duration)]
    valid_for: Duration,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> CommandResult<Exit> {
    act(args).map(|told| output::write(&told)).map(|()| Exit::Done).map_err(|error| {
        tell!("crewlet: {error}");
        match error {
            Error::Invalid(_) => Exit::Usage,
            Error::Occupied(_) => Exit::Refused,
            Error::Io { .. } | Error::Certificate(_) => Exit::Failed,
        }
    })
}

fn act(
    Args { dir, members, add, remove, renew, rename, name, api_port, client_port, valid_for }: Args,
) -> Result<String, Error> {
    let setup = Setup::new(&dir, Env::system().wall(), valid_for)?;
    let dir = cell(&dir.to_string_lossy());
    let until = time(setup.until());
    let start = |host: &Host| format!("  crewlet run {dir}/{}/node.toml\n", host.id);
    Ok(if let Some(host) = add {
        let told = format!(
            "Its certificate lasts until {until}. Copy its directory to its host, and start it there:\n{}",
            start(&host)
        );
        let credentials = setup.credentials_file(&host.id);
        setup.add(host)?;
        if read_credentials(&credentials).is_ok_and(|admitted| admitted.is_empty()) {
            let file = cell(&credentials.to_string_lossy());
            tell!("crewlet: warning: {file} has no join credential, so this member admits no client node.");
            tell!("  It is a copy of the first member's file in {dir}. Copy the file of a running member over both.");
        }
        told
    } else if let Some(name) = rename {
        setup.rename(&name)?;
        format!(
            "The cluster is named {name}. Copy each {dir}/ID/node.toml to its host, and run `crewlet recover` on the survivor.\n\
             If a host has an edited file, change only the name there: it may have the only copy of your secrets.keys.\n"
        )
    } else if let Some(id) = remove {
        let kept = cell(&setup.remove(&id)?.to_string_lossy());
        format!("Its files are in {kept}. Stop its node, and erase its disk, or else rotate the cluster's secret.\n")
    } else if renew {
        setup.renew()?;
        format!(
            "The new certificates last until {until}. Copy each {dir}/ID/node.pem to its host, and send SIGHUP to its node.\n"
        )
    } else {
        let mut starts = String::from_iter(members.iter().map(start));
        if let Some(port) = client_port {
            let all = Vec::from_iter(members.iter().map(|host| host.address(port))).join(",");
            starts += &format!(
                "Start any number of client nodes:\n  crewlet run --join {all} --join-credential-file {dir}/operator/join-credential\n"
            );
        }
        setup.create(name, members, api_port, client_port)?;
        format!(
            "Copy each node's directory to its host, and start it there:\n{starts}Then reach the fleet:\n  . {dir}/operator/env\n  crewlet fleet\n\
             Keep {dir} in a safe place, and {dir}/operator off the hosts: it has the CA's key, and the secret that opens backups.\n\
             The certificates last until {until}.\n"
        )
    })
}

/// `crewlet join-credential`.
pub(crate) fn join_credential(ca: &Path) -> CommandResult<Exit> {
    let refuse = |why: &str| usage(&format!("{}: {why}", cell(&ca.to_string_lossy())));
    let credential = JoinCredential::generate(ca).map_err(|error| refuse(&error.to_string()))?;
    // A pipe cannot be read again.
    if ca.is_file() && has_only_leaves(ca) {
        return Err(refuse("it has no CA; give the file of stream.cluster.tls.ca, such as operator/ca.pem"));
    }
    output::write(&format!("{}\n", credential.text().expose()));
    Ok(Exit::Done)
}
