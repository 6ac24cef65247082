//! `crewlet run`: the process of a node.
//!
//! When the node serves, it prints how to use its API. Uses [`crate::run`]. Tests: `engine/node/tests/node/run.rs`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use coordproto::node_file::ROLES;
use engine::broker::BrokerError;
use engine::env::Env;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::signals::Interrupts;
use super::{USAGE, start_log};
use crate::config::{self, Api};
use crate::control::document::{Format, Kind, TEXT_BYTES_MAX};
use crate::control::{ActivateError, BootError, Control, Seed};
use crate::observe::log;
use crate::run::{self, DRAIN_MIN, RunError};

const FAILED: u8 = 1;
const REFUSED: u8 = 3;
const AWAY: u8 = 5;

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
Without FILE, the node runs alone: with its own broker, its data in the user's data directory, and its API on \
127.0.0.1:8080.

SIGTERM ends it in order: /ready answers 503 at once, and the API listens for 10 more seconds. SIGINT (Ctrl-C) skips that \
wait. Running turns get node.drain_seconds. A second signal ends it at once. With api.tls or --reload-on-sighup, \
SIGHUP reads certificates, tokens and keys again.

Exit codes:
  0    ended as asked
  1    the node failed
  2    invalid arguments, node file or company file
  3    something it needs is not available: a port, a directory or a database in use, or no nats-server
  5    no broker answered for 30 minutes
  75   the node made no progress for longer than its lease TTL; other nodes may hold its seats
  130  interrupted again before it had stopped (143: terminated)

Examples:
  crewlet run
  crewlet run /etc/crewlet/node.toml --company company.yaml";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The node file: TOML, YAML or JSON
    file: Option<PathBuf>,
    /// A company document, which is activated where none is active
    #[arg(long, value_name = "FILE")]
    company: Option<PathBuf>,
    /// A company document, which replaces the active one
    #[arg(long, value_name = "FILE", conflicts_with = "company")]
    import_company: Option<PathBuf>,
    /// What the node does for the fleet, instead of `node.roles`
    #[arg(long, value_name = "ROLE", value_delimiter = ',', value_parser = PossibleValuesParser::new(ROLES))]
    roles: Vec<String>,
    /// Reads certificates, tokens and keys again at SIGHUP, instead of stopping. A node with api.tls always does
    #[arg(long)]
    reload_on_sighup: bool,
}

impl Args {
    /// Follows `logging.format` from the first line on.
    pub(crate) fn choose_log_format(&self) {
        if let Some(node) = self.file.as_deref().and_then(config::json_log) {
            log::use_json(&node);
        }
    }
}

/// Runs the command and returns its exit code.
pub(crate) async fn run(args: Args) -> ExitCode {
    let usage = |error: &dyn std::fmt::Display| {
        log::say(&format!("crewlet run: {error}"));
        ExitCode::from(USAGE)
    };
    let seed = match seed(&args) {
        Ok(seed) => seed,
        Err(error) => return usage(&error),
    };
    // Only the fleet's state tells whether the file is needed. A pipe cannot be read again for the lines of a refusal.
    let company = args.company.or(args.import_company).zip(seed.as_ref().map(|seed| seed.text.clone()));
    let (mut settings, mut additions) = match config::load_all(args.file.as_deref()) {
        Ok(loaded) => loaded,
        Err(error) => return usage(&error),
    };
    if !args.roles.is_empty() {
        settings.about.roles = args.roles;
    }
    // The file may be a pipe, which only the settings have read.
    if additions.json_log {
        log::use_json(&settings.node);
    }
    if let Err(exit) = start_log(settings.log.as_deref().unwrap_or(log::NODE_FILTER), true) {
        return exit;
    }
    additions.warn();
    let has_tls = additions.certificate.is_some();
    let reloads = has_tls || args.reload_on_sighup;
    let reload = || reloads.then(|| signal(SignalKind::hangup())).transpose();
    let (mut interrupts, hang_ups) = match Interrupts::listen().and_then(|interrupts| Ok((interrupts, reload()?))) {
        Ok(listeners) => listeners,
        Err(error) => {
            tracing::error!(%error, "signals_unavailable");
            return FAILED.into();
        }
    };

    additions.reloads = hang_ups.map(|signals| (args.file, signals));
    let own_token = settings.api.as_ref().map(|api| describe(&settings.node, api, has_tls));
    let started = |control: &Control| {
        let is_new = control.deps().runtime.current().is_none();
        greet(own_token.as_deref(), is_new);
    };
    let (stop, stopped) = oneshot::channel();
    // The sender lives as long as the node runs.
    let stopped = async { stopped.await.unwrap_or_default() };
    let env = Env::system();
    crate::support::test_clock::follow(&env);
    let mut running = Box::pin(run::run_with(env, (settings, additions), seed, started, stopped));
    let ended = tokio::select! {
        ended = &mut running => ended,
        signal = interrupts.next_stop(reloads) => {
            let linger = if signal.0 == Signal::TERM { DRAIN_MIN } else { Duration::ZERO };
            // An error means that the node ends already.
            let _ends = stop.send(linger);
            tokio::select! {
                ended = &mut running => ended,
                // Dropping the node kills and reaps its broker.
                signal = interrupts.next_stop(reloads) => return signal.status().into(),
            }
        }
    };
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let placed = company.and_then(|(file, text)| company_problems(&error, &file, &text));
            log::say(&format!("crewlet run: {}", placed.unwrap_or_else(|| error.to_string())));
            status(&error).into()
        }
    }
}

/// The lines of `crewlet check`, if the company file ended the node.
fn company_problems(error: &RunError, file: &Path, text: &[u8]) -> Option<String> {
    if !matches!(error, RunError::Control(BootError::File(_) | BootError::Seed(ActivateError::Problems(_)))) {
        return None;
    }
    let problems = crate::cli::checks::check(text, Some(file), Some(Kind::Company)).problems;
    let name = super::output::cell(&file.to_string_lossy());
    (!problems.is_empty()).then(|| super::document::lines(&name, &problems).join("\n"))
}

/// The exit code of a node that ended by itself.
fn status(error: &RunError) -> u8 {
    match error {
        RunError::Broker(BrokerError::Settings(_))
        | RunError::Coordination(engine::Error::BadArgument(_))
        | RunError::Control(
            BootError::File(_)
            | BootError::Seed(ActivateError::Problems(_) | ActivateError::Text(_) | ActivateError::TooLarge { .. }),
        ) => USAGE,
        RunError::Listen { .. }
        | RunError::Watchdog(_)
        | RunError::Local(_)
        | RunError::Broker(
            BrokerError::Binary(_)
            | BrokerError::Growth { .. }
            | BrokerError::InUse { .. }
            | BrokerError::OtherOwner { .. }
            | BrokerError::Port { .. },
        ) => REFUSED,
        RunError::Away { .. } | RunError::Control(BootError::Away { .. }) => AWAY,
        RunError::Broker(_)
        | RunError::Coordination(_)
        | RunError::Control(BootError::Unreadable(_) | BootError::Seed(_)) => FAILED,
    }
}

fn seed(args: &Args) -> Result<Option<Seed>, String> {
    let (path, import) = match (&args.company, &args.import_company) {
        (Some(path), _) => (path, false),
        (None, Some(path)) => (path, true),
        (None, None) => return Ok(None),
    };
    let name = super::output::cell(&path.to_string_lossy());
    let text = engine::input::read(path, TEXT_BYTES_MAX).map_err(|error| format!("{name}: {error}"))?;
    // Every start needs the file of an import, so its refusal comes before a broker starts.
    if import {
        let parsed = crate::cli::checks::read_company(&text, Some(path));
        let findings = parsed.map_or_else(|finding| vec![finding], |parsed| parsed.findings(&[]));
        if !findings.is_empty() {
            return Err(super::document::lines(&name, &findings).join("\n"));
        }
    }
    Ok(Some(Seed { text, format: Format::of_name(path), import }))
}

/// What an operator has to know to use the API.
fn describe(node: &str, api: &Api, has_tls: bool) -> String {
    let scheme = if has_tls { "https" } else { "http" };
    let host = match &*api.host {
        "0.0.0.0" => "127.0.0.1".to_owned(),
        "::" => "[::1]".to_owned(),
        host if host.contains(':') => format!("[{host}]"),
        host => host.to_owned(),
    };
    let url = format!("{scheme}://{host}:{}", api.port);
    let mut text = format!("{node} serves {url}\nits page is {url}/dashboard\n");
    if let Some(token) = &api.own_token {
        let token = token.display();
        text += &format!("its API token is in {token}\n\n  export CREWLET_API_TOKEN=\"$(cat '{token}')\"\n");
        if has_tls || api.port != 8080 || host != "127.0.0.1" {
            text += &format!("  export CREWLET_API={url}\n");
        }
    }
    text
}

/// Prints how to go on.
fn greet(api: Option<&str>, is_new: bool) {
    let Some(api) = api else { return };
    let next = if is_new { "  echo 'name: Acme' | crewlet config apply -\n" } else { "" };
    log::print(format!("{api}{next}"));
}
