//! Complete nodes in this process, each with its own connection and database. They use the buckets of a real fleet.
//!
//! Uses [`crewlet::run`]. Tests: `loadgen/tests/scenarios/idle.rs` and `size.rs`.

use std::path::Path;
use std::time::Duration;

use crewlet::config::{Broker, Settings};
use crewlet::control::{Author, AuthorKind, Change, Control, Expect};
use engine::broker::Access;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::sync::{mpsc, watch};

use crate::harness::run::{DRAIN, Run};
use crate::harness::target::Unavailable;

/// The settings of a node without an API. Its database is in `dir`.
pub(crate) fn settings(number: usize, access: &Access, lease_ttl: Duration, dir: &Path) -> Settings {
    let node = format!("n{number:03}");
    let database = dir.join(&node);
    let mut settings = Settings::new(node, Broker::External(access.clone()), database);
    settings.lease_ttl = lease_ttl;
    settings
}

/// Starts the nodes, does `work` when all of them serve, and stops them in the phase `drain`. `None` if the run ended before
/// they served.
pub(crate) async fn with_nodes<T>(
    run: &Run,
    nodes: Vec<Settings>,
    work: impl AsyncFnOnce(&[Control]) -> Result<T, Unavailable>,
) -> Result<Option<T>, Unavailable> {
    let count = nodes.len();
    let (stop, stopped) = watch::channel(false);
    let (started, mut controls) = mpsc::channel(count);
    let nodes = nodes.into_iter().map(|settings| node(run, settings, started.clone(), stopped.clone()));
    let nodes = join_all(nodes.collect::<Vec<_>>());
    drop(started);
    let all_started = async {
        let mut all = Vec::new();
        while let Some(started) = controls.recv().await {
            all.push(started);
        }
        all
    };
    let work = async {
        let controls = tokio::select! {
            controls = all_started => controls,
            () = run.over() => Vec::new(),
        };
        let done = match controls.len() {
            all if all == count => Box::pin(work(&controls)).await.map(Some),
            _ if run.is_over() => Ok(None),
            some => Err(Unavailable::Client(format!("{some} of {count} nodes started"))),
        };
        run.enter(DRAIN);
        stop.send_replace(true);
        done
    };
    tokio::join!(Box::pin(work), nodes).0
}

/// Runs a node until `stop`. It sends its control plane once it serves.
async fn node(run: &Run, settings: Settings, started: mpsc::Sender<Control>, mut stop: watch::Receiver<bool>) {
    let node = settings.node.clone();
    let stopped = async {
        drop(stop.wait_for(|stop| *stop).await);
        Duration::ZERO
    };
    let started = move |control: &Control| drop(started.try_send(control.clone()));
    if let Err(error) = Box::pin(crewlet::run::run(run.env.clone(), settings, None, started, stopped)).await {
        tracing::error!(node, %error, "node_failed");
    }
}

/// The change that makes a document the company of the fleet.
pub(crate) fn change(document: Value) -> Change {
    Change {
        document,
        summary: "the company of a load".to_owned(),
        author: Author { name: "loadgen".to_owned(), kind: AuthorKind::Operator },
        source: "api",
        expect: Expect::Any,
        confirm_within: None,
        again: false,
        known: false,
    }
}

/// Makes a document the company of the fleet.
pub(crate) async fn activate(control: &Control, document: Value) -> Result<(), Unavailable> {
    Box::pin(control.activate(change(document))).await.map(drop).map_err(|error| Unavailable::Client(error.to_string()))
}
