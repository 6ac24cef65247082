//! `crewlet run`: the process of a node.
//!
//! When the node serves, it prints how to use its API. Uses [`crate::run`]. Tests: `engine/node/tests/node/run.rs`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use crewlet_cluster::broker::NodeBrokerError;
use crewlet_state::observe::log;
use engine::broker::BrokerError;
use engine::env::Env;
use engine::jetstream::ConnectError;
use nodeproto::node_file::ROLES;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::signals::Interrupts;
use super::{USAGE, start_log};
use crate::config::{self, Api, JoinFlags, Reloads, Settings};
use crate::control::document::{Format, Kind, TEXT_BYTES_MAX};
use crate::control::{ActivateError, BootError, Control, Seed};
use crate::run::{self, DRAIN_MIN, RunError};

const FAILED: u8 = 1;
const REFUSED: u8 = 3;
const AWAY: u8 = 5;

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
Without FILE or --join, the node runs alone: with its own broker, its data in the user's data directory, and its API on \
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
  crewlet run /etc/crewlet/node.toml --company company.yaml
  crewlet run --join 10.0.0.1,10.0.0.2,10.0.0.3 --join-credential-file join-credential";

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
    /// Listens on this Unix socket for `crewlet reload`
    #[arg(long, value_name = "PATH")]
    reload_socket: Option<PathBuf>,
    /// Loads changed certificate files within 10 s, without a reload
    #[arg(long)]
    watch_certificates: bool,
    /// Runs the node below a small parent, which gives its seats to the other nodes at once if it crashes. Needs Linux
    #[arg(long)]
    pub(super) supervise: bool,
    /// The pipe to that parent.
    #[arg(long, hide = true)]
    parent: Option<PathBuf>,
    /// Runs a client node, which dials these members, separated by commas. CREWLET_JOIN_CREDENTIAL has its join credential
    #[arg(long, env = "CREWLET_JOIN", value_name = "HOST[:PORT]", value_parser = super::variables::Text)]
    join: Option<String>,
    /// A file with the join credential
    #[arg(long, env = "CREWLET_JOIN_CREDENTIAL_FILE", value_name = "FILE")]
    #[arg(value_parser = super::variables::Text)]
    join_credential_file: Option<String>,
}

impl Args {
    fn join_flags(&self) -> JoinFlags {
        let file = self.join_credential_file.as_ref().filter(|file| !file.is_empty());
        let credential_file = file.map(|file| std::path::absolute(file).unwrap_or_else(|_| file.into()));
        JoinFlags { members: self.join.clone(), credential_file }
    }

    /// In the parent of a node that has died, frees the leases of that process.
    pub(super) async fn release(&self, env: &Env, process: &str) {
        // A pipe cannot be read again.
        if self.file.as_ref().is_some_and(|file| !file.is_file()) {
            return;
        }
        self.choose_log_format();
        match Settings::load_to_run(self.file.as_deref(), &self.join_flags()) {
            Ok(settings) => {
                let _reported = start_log(settings.log.as_deref().unwrap_or(log::NODE_FILTER));
                let joining = settings.joining.clone();
                run::supervised::release(env, settings, &joining, process).await;
            }
            Err(error) => log::say(&format!("crewlet run: the leases of {process} end by their TTL: {error}")),
        }
        log::flush();
    }

    /// Follows `logging.format` from the first line on.
    pub(crate) fn choose_log_format(&self) {
        if let Some(node) = self.file.as_deref().and_then(|file| config::json_log(file, &self.join_flags())) {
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
    if let Some(Err(error)) = args.parent.as_deref().map(run::supervised::follow) {
        log::say(&format!("crewlet run: --supervise: cannot reach the parent: {error}"));
        return FAILED.into();
    }
    let flags = args.join_flags();
    let seed = match seed(&args) {
        Ok(seed) => seed,
        Err(error) => return usage(&error),
    };
    // Only the fleet's state tells whether the file is needed. A pipe cannot be read again for the lines of a refusal.
    let company = args.company.or(args.import_company).zip(seed.as_ref().map(|seed| seed.text.clone()));
    let joins = flags.members.as_ref().is_some_and(|members| !members.is_empty());
    let has_variable = std::env::var_os("CREWLET_JOIN_CREDENTIAL").is_some();
    if args.file.is_none() && joins && !has_variable && flags.credential_file.is_none() {
        return usage(&"a client node needs a join credential: set CREWLET_JOIN_CREDENTIAL or --join-credential-file");
    }
    if args.file.is_none() && !joins && has_variable {
        return usage(&"CREWLET_JOIN_CREDENTIAL is set, but neither CREWLET_JOIN nor --join names the members");
    }
    let mut settings = match Settings::load_to_run(args.file.as_deref(), &flags) {
        Ok(loaded) => loaded,
        Err(error) => return usage(&error),
    };
    if settings.store.as_os_str().is_empty() && args.roles.iter().any(|role| role == "data") {
        return usage(&"--roles: a client node with the role data needs store.path in a node file");
    }
    let is_client = settings.broker.is_of_client_node();
    if !args.roles.is_empty() {
        settings.about.roles = args.roles;
    }
    // The file may be a pipe, which only the settings have read.
    if settings.json_log {
        log::use_json(&settings.node);
    }
    if let Err(exit) = start_log(settings.log.as_deref().unwrap_or(log::NODE_FILTER)) {
        return exit;
    }
    settings.warn();
    let has_tls = settings.certificate.is_some();
    let reloads = has_tls || args.reload_on_sighup;
    let reload = || reloads.then(|| signal(SignalKind::hangup())).transpose();
    let (mut interrupts, hang_ups) = match Interrupts::listen().and_then(|interrupts| Ok((interrupts, reload()?))) {
        Ok(listeners) => listeners,
        Err(error) => {
            tracing::error!(%error, "signals_unavailable");
            return FAILED.into();
        }
    };

    let socket = match args.reload_socket.as_deref().map(super::reload::listen).transpose() {
        Ok(socket) => socket,
        Err(error) => {
            log::say(&format!("crewlet run: --reload-socket: {error}"));
            return REFUSED.into();
        }
    };
    settings.reloads =
        Reloads { signals: hang_ups, socket, watch_certificates: args.watch_certificates, file: args.file, flags };
    let own_token = settings.api.as_ref().map(|api| describe(&settings.node, api, has_tls));
    let started = |control: &Control| {
        let is_new = control.deps().runtime.current().is_none();
        greet(own_token.as_deref(), is_new);
    };
    let (stop, stopped) = oneshot::channel();
    // The sender lives as long as the node runs.
    let stopped = async { stopped.await.unwrap_or_default() };
    let env = Env::system();
    crewlet_state::support::test_clock::follow(&env);
    let mut running = Box::pin(run::run(env, settings, seed, started, stopped));
    let ended = tokio::select! {
        ended = &mut running => ended,
        signal = interrupts.next_stop(reloads) => {
            // No load balancer has to notice the end of a client node without an API.
            let linger = if signal.0 == Signal::TERM && (!is_client || own_token.is_some()) { DRAIN_MIN } else { Duration::ZERO };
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
            if is_client
                && matches!(error, RunError::Coordination(engine::Error::Connect(ConnectError::Refused { .. })))
            {
                log::say(&format!("crewlet run: {}", why_not_joined(&error.to_string())));
            }
            status(&error).into()
        }
    }
}

/// The libraries give the cause of a refused connection only in words.
fn why_not_joined(error: &str) -> &'static str {
    if error.contains("authorization violation") {
        "the members do not admit this join credential: it is revoked, or not yet in their credentials_file"
    } else if error.contains("UnknownIssuer") || error.contains("BadSignature") {
        "no CA in this join credential has signed the members' certificates: it is for another fleet, or was not made from their CA file"
    } else {
        "renew the members' certificates if they have expired, and dial a host that they name"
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
        RunError::Broker(NodeBrokerError::Server(BrokerError::Settings(_)))
        | RunError::Coordination(engine::Error::BadArgument(_))
        | RunError::Control(
            BootError::File(_)
            | BootError::Seed(ActivateError::Problems(_) | ActivateError::Text(_) | ActivateError::TooLarge { .. }),
        ) => USAGE,
        RunError::Listen { .. }
        | RunError::IdInUse(_)
        | RunError::Watchdog(_)
        | RunError::Database(_)
        | RunError::Broker(
            NodeBrokerError::Growth { .. }
            | NodeBrokerError::OtherOwner { .. }
            | NodeBrokerError::Server(
                BrokerError::Binary(_)
                | BrokerError::InUse { .. }
                | BrokerError::OlderServer { .. }
                | BrokerError::Port { .. },
            ),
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
