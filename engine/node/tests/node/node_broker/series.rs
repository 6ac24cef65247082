//! Which series of nats-server may start on a store.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crewlet_cluster::broker::{NodeBroker, NodeBrokerError, NodeSettings, ServerState};
use engine::broker::{BinaryLookup, BrokerError, ClusterOptions, DataLocation, EmbeddedCluster, resolve};
use engine::env::Env;
use kit::script;
use rustix::process::{Pid, Signal, kill_process};

#[cfg(not(feature = "bundled"))]
/// Searches only in `dir`.
fn only_in(dir: &Path) -> BinaryLookup {
    BinaryLookup { explicit: None, path: dir.into(), cache: Some(dir.join("cache")) }
}

/// The real server as `dir/version/nats-server`, which reports this version.
async fn server_of_version(dir: &Path, version: &str) -> PathBuf {
    let real = resolve(&BinaryLookup::system(), &Env::system()).await.expect("a server").path;
    let dir = dir.join(version);
    std::fs::create_dir_all(&dir).expect("a directory");
    let body = format!("[ \"$1\" = --version ] && echo v{version} && exit\nexec '{}' \"$@\"", real.display());
    script(&dir, "nats-server", &body)
}

fn given(server: &Path) -> BinaryLookup {
    BinaryLookup { explicit: Some(server.to_owned()), ..BinaryLookup::system() }
}

/// Starts and stops the server of a lone node.
async fn run_node(directory: &Path, lookup: BinaryLookup) -> Result<(), NodeBrokerError> {
    let settings = NodeSettings { directory: Some(directory.to_owned()), lookup, ..NodeSettings::new("n1") };
    Ok(NodeBroker::start(settings, Env::system()).await?.stop().await?)
}

#[tokio::test]
async fn older_series_is_refused_on_the_store_of_a_later_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("node");
    let older = server_of_version(dir.path(), "2.15.1").await;
    let patched = server_of_version(dir.path(), "2.15.9").await;
    let later = server_of_version(dir.path(), "2.16.0").await;
    for server in [&patched, &older, &later] {
        run_node(&store, given(server)).await.unwrap();
    }
    for lookup in [BinaryLookup::system(), given(&older)] {
        let error = run_node(&store, lookup).await.unwrap_err().to_string();
        assert!(error.contains("nats-server 2.16 wrote it") && error.contains("CREWLET_NATS_SERVER"), "{error}");
    }
    run_node(&store, given(&later)).await.unwrap();
    std::fs::remove_dir_all(store.join("server")).unwrap();
    run_node(&store, given(&older)).await.unwrap();

    let of_program = |server: &Path| {
        let store = DataLocation::Kept(dir.path().join("program"));
        EmbeddedCluster::start(ClusterOptions { store, lookup: given(server), ..ClusterOptions::new(1) }, Env::system())
    };
    of_program(&later).await.unwrap().stop().await.unwrap();
    assert!(matches!(of_program(&older).await, Err(BrokerError::OlderServer { .. })));
}

#[cfg(not(feature = "bundled"))]
#[tokio::test]
async fn store_without_a_note_is_refused_only_behind_a_later_server_on_the_path() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("node");
    let older = server_of_version(dir.path(), "2.15.1").await;
    let later = server_of_version(dir.path(), "2.16.0").await;
    let on_path = |servers: [&Path; 2]| {
        let path = std::env::join_paths(servers.map(|server| server.parent().unwrap())).unwrap();
        BinaryLookup { path, ..only_in(dir.path()) }
    };
    let remove_note = || std::fs::remove_file(store.join("server/series")).unwrap();
    for _new_and_noted in 0..2 {
        run_node(&store, on_path([&later, &older])).await.unwrap();
    }
    remove_note();
    let error = run_node(&store, on_path([&later, &older])).await.unwrap_err().to_string();
    assert!(error.contains("2.16.0/nats-server is of a later") && error.contains("CREWLET_NATS_SERVER"), "{error}");
    run_node(&store, on_path([&older, &later])).await.unwrap();
    remove_note();
    run_node(&store, given(&older)).await.unwrap();
}

#[tokio::test]
async fn server_replaced_by_a_later_series_is_not_started_again() {
    let env = Env::system();
    let dir = tempfile::tempdir().unwrap();
    let server = server_of_version(dir.path(), "2.15.1").await;
    let settings = NodeSettings { lookup: given(&server), ..NodeSettings::new("n1") };
    let broker = NodeBroker::start(settings, env.clone()).await.unwrap();
    std::fs::rename(server_of_version(dir.path(), "2.16.0").await, &server).unwrap();
    kill_process(Pid::from_raw(broker.pid().unwrap().cast_signed()).unwrap(), Signal::KILL).unwrap();
    let mut state = broker.state();
    let is_named = |state: &ServerState| matches!(state, ServerState::Restarting { why, .. } if why.contains("2.16.0 has replaced 2.15.1"));
    env.within(env.now() + Duration::from_secs(30), state.wait_for(is_named)).await.unwrap().unwrap();
    assert_eq!(broker.pid(), None);
}
