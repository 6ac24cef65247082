//! `crewlet secrets`: sets, lists and deletes the fleet's secrets, and replaces the key that seals them.
//!
//! A value is never an argument, because every user of a machine can read those. Uses `client`, and [`crewlet_state::seal`] for a new
//! key. Tests: `engine/node/tests/http/secrets.rs`.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use crewlet_state::applied::values::entered;
use engine::input::{self, VALUE_BYTES_MAX};
use nodeproto::api::secrets::{Forgotten, Rekeyed, Rows};
use reqwest::Method;
use secrecy::ExposeSecret;
use serde_json::json;

use super::client::{Asks, Client, CommandResult, Request, segment, usage};
use super::exit::Exit;
use super::offline::Stopped;
use super::output::{Output, cell, or_dash, print, table, tell, time};
use crate::api_error::ApiError;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Prints a new key for the node file. Asks no node
    Keygen,
    /// Sets a secret to what standard input has, without a byte order mark and one final line end. A PEM file keeps its line end
    ///
    /// A new value reaches the nodes with the next `crewlet config apply` or `crewlet config reload`.
    Set {
        /// `NAME` in `${NAME}`
        name: String,
        /// Reads the value from this file
        #[arg(long, value_name = "FILE", default_value = "-", hide_default_value = true)]
        file: PathBuf,
        /// Stores the exact bytes
        #[arg(long)]
        exact: bool,
        #[command(flatten)]
        stopped: Stopped,
    },
    /// Deletes a secret
    ///
    /// Remove its references from the company first. Otherwise running nodes keep the old value, and a node that restarts has no company.
    Unset {
        /// `NAME` in `${NAME}`
        name: String,
    },
    /// Lists the secrets, without their values
    List,
    /// Seals all secrets, configurations, histories and stored revisions with the active key
    ///
    /// Every live node needs the key in its file. You can interrupt the command, and run it again.
    Rekey,
    /// Gives up a key that is lost for good, and deletes the messages and histories that it sealed
    ///
    /// It refuses a key that a live node has. Set the secrets and apply the company again afterwards.
    ForgetKey {
        /// The key, as the fault `key_missing` names it
        id: String,
    },
}

/// Runs the command.
pub(crate) async fn run(Asks { command, connection }: Asks<Command>) -> CommandResult<Exit> {
    let output = connection.output;
    if matches!(command, Command::Keygen) {
        return keygen(output);
    }
    let client = Client::new(&connection)?;
    match command {
        Command::Keygen => unreachable!("it needs no client"),
        Command::Set { name, file, exact, stopped } => {
            let body = value(&file, exact)?;
            if client.is_stopped_here().await {
                return stopped.set_secret(client.address(), &name, &body).await;
            }
            stopped.warn_of_no_effect();
            // The node must not drop a second line end.
            let query = [("exact", "true".to_owned())];
            let request = Request { query: &query, body, ..Request::default() };
            client.ask::<()>(Method::PUT, &format!("/secrets/{}", segment(&name)), request).await?;
            tell!("{name} is set. `crewlet config reload` gives it to every node.");
        }
        Command::Unset { name } => {
            let path = format!("/secrets/{}", segment(&name));
            client.ask::<()>(Method::DELETE, &path, Request::default()).await?;
            tell!("{name} is deleted.");
        }
        Command::List => print(output, &client.get("/secrets", &[]).await?, describe),
        Command::Rekey => return rekey(&client, output).await,
        Command::ForgetKey { id } => forget_key(&client, output, &id).await?,
    }
    Ok(Exit::Done)
}

/// The value in a file. `-` is standard input.
fn value(file: &Path, exact: bool) -> CommandResult<Vec<u8>> {
    let (name, read) = match file == Path::new("-") {
        true => ("standard input".to_owned(), input::stdin(VALUE_BYTES_MAX)),
        false => (cell(&file.to_string_lossy()), input::read(file, VALUE_BYTES_MAX)),
    };
    let bytes = read.map_err(|error| usage(&format!("{name}: {error}")))?;
    if exact {
        return Ok(bytes);
    }
    let text = entered(&bytes).map_err(|why| usage(&format!("{name}: {why}. --exact stores the bytes as they are")))?;
    // `echo` adds a line end to every value, but that of a PEM file belongs to its format.
    let is_pem = text.lines().last().is_some_and(|line| line.starts_with("-----END "));
    let has_kept_line_end = text.trim_ascii().contains('\n');
    Ok(if has_kept_line_end && !is_pem { coordproto::input::trimmed(&text) } else { &text }.into())
}

fn keygen(output: Output) -> CommandResult<Exit> {
    let key = crewlet_state::seal::generate().map_err(|error| {
        tell!("crewlet: {error}");
        Exit::Failed
    })?;
    print(output, &json!({"id": key.id, "material": key.material.expose_secret()}).into(), |key| {
        format!("[[secrets.keys]]\nid = {}\nmaterial = {}\n", key["id"], key["material"])
    });
    tell!("Add these lines to the node file of every node. `secrets.active_key_id` names the key that seals.");
    Ok(Exit::Done)
}

/// Repeats the node's steps until none seals more.
pub(super) async fn rekey(client: &Client, output: Output) -> CommandResult<Exit> {
    let mut sealed = 0;
    let done = loop {
        let step: Rekeyed = client.post("/rekey").await?.read;
        sealed += step.sealed;
        if !step.more {
            break Rekeyed { sealed, ..step };
        }
        tell!("{sealed} records are sealed with {} so far", step.key_id);
    };
    print(output, &done.clone().into(), |done| format!("{sealed} records were sealed with {}\n", done.key_id));
    for left in &done.left {
        tell!("left: {}: {}", left.what, left.why);
    }
    if done.left.is_empty() {
        tell!("No live node needs an older key. A node that is stopped now still needs it for its own history.");
        return Ok(Exit::Done);
    }
    tell!("Keep the older keys in the node files, and run `crewlet secrets rekey` again.");
    Ok(Exit::Unknown)
}

/// Repeats the node's steps until the key is out of the fleet's record.
async fn forget_key(client: &Client, output: Output, id: &str) -> CommandResult<()> {
    let path = format!("/keys/{}", segment(id));
    let mut deleted = 0;
    let done = loop {
        // Behind a load balancer, the last step's node may not know of the earlier steps.
        let none_left = |error: &ApiError| (deleted > 0 && error.error == "no_such_key").then_some(Exit::Done);
        let step: Forgotten = match client.ask_explained(Method::DELETE, &path, Request::default(), none_left).await {
            Err(Exit::Done) => break Forgotten { key_id: id.to_owned(), deleted, more: false },
            answer => answer?.read,
        };
        deleted += step.deleted;
        if !step.more {
            break Forgotten { deleted, ..step };
        }
    };
    print(output, &done.into(), |done| format!("{} is given up, and {deleted} records are deleted\n", done.key_id));
    tell!(
        "Set the secrets that `crewlet secrets list` shows with this key again. Then apply the company with --allow-removal."
    );
    Ok(())
}

fn describe(answer: &Rows) -> String {
    let lines = answer
        .secrets
        .iter()
        .map(|secret| [cell(&secret.name), time(secret.set_at), cell(&secret.set_by), or_dash(secret.key_id.as_ref())]);
    table(["NAME", "SET AT", "BY", "KEY"], lines)
}
