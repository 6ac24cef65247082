//! The files in `docs/deploy` agree with the node. `.ci/deploy` checks them with the tools of their formats.

use crewlet::config::{self, Broker};

use super::*;

const UNIT: &str = include_str!("../../../../../docs/deploy/crewlet.service");
const MANIFEST: &str = include_str!("../../../../../docs/deploy/kubernetes.yaml");
const CONTAINER: &str = include_str!("../../../../../docs/deploy/Containerfile");

/// Only the node may get SIGTERM: its broker and its MCP servers serve the turns that it drains.
#[test]
fn unit_signals_only_the_node_and_outwaits_its_watchdog() {
    let setting = |key: &str| UNIT.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).expect(key);
    assert_eq!([setting("KillMode"), setting("Type")], ["mixed", "notify"]);
    let lease_ttl = coordproto::slot::Retention::default().lease_ttl;
    assert!(setting("WatchdogSec").parse::<u64>().unwrap() > lease_ttl.as_secs());

    let invalid = std::process::Command::new(env!("CARGO_BIN_EXE_crewlet")).args(["run", "absent.toml"]).output();
    assert_eq!(setting("RestartPreventExitStatus").parse().ok(), invalid.unwrap().status.code());
}

#[test]
fn node_file_of_the_stateful_set_names_its_pods_and_ports() {
    let objects: Vec<Value> = MANIFEST.split("\n---\n").map(|text| serde_saphyr::from_str(text).unwrap()).collect();
    let object = |kind: &str| objects.iter().find(|object| object["kind"] == kind).expect(kind);
    let (set, service) = (object("StatefulSet"), object("Service"));
    let (name, pod) = (set["metadata"]["name"].as_str().unwrap(), &set["spec"]["template"]["spec"]);
    let container = &pod["containers"][0];
    let port = |name: &str| {
        let port = container["ports"].as_array().unwrap().iter().find(|port| port["name"] == name);
        u16::try_from(port.unwrap()["containerPort"].as_u64().unwrap()).unwrap()
    };

    // The same files as in the pod's volume.
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(&file, object("ConfigMap")["data"]["node.toml"].as_str().unwrap()).unwrap();
    for secret in ["cluster-secret", "api-token"] {
        fs::write(dir.path().join(secret), TOKEN).unwrap();
    }
    let pods: Vec<_> = (0..set["spec"]["replicas"].as_u64().unwrap()).map(|at| format!("{name}-{at}")).collect();
    let variables = |variable: &str| (variable == "CREWLET_NODE_ID").then(|| pods[2].clone());
    let settings = config::load(Some(&file), &variables).unwrap();

    let Broker::Embedded(broker) = settings.broker else { panic!("each pod has a broker") };
    let (cluster, domain) = (broker.cluster.unwrap(), set["spec"]["serviceName"].as_str().unwrap());
    let peers = pods.iter().map(|pod| (pod.clone(), format!("{pod}.{domain}:{}", port("cluster"))));
    assert_eq!(cluster.peers, peers.collect());
    assert!(cluster.listen.ip().is_unspecified() && cluster.listen.port() == port("cluster"));
    let api = settings.api.unwrap();
    assert_eq!((api.host.as_str(), api.port), ("0.0.0.0", port("api")));

    // A new fleet is not ready until it has a company, and gets one only after its pods have found each other.
    assert!(service["metadata"]["name"] == domain && service["spec"]["publishNotReadyAddresses"] == true);
    assert_eq!(set["spec"]["podManagementPolicy"], "Parallel");

    let mounts = container["volumeMounts"].as_array().unwrap();
    let data = mounts.iter().find(|mount| mount["name"] == set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"]);
    let data = data.unwrap()["mountPath"].as_str().unwrap();
    assert!(settings.store.starts_with(data) && broker.directory.unwrap().starts_with(data));
    // The node asks systemd for the same time.
    let stop = settings.about.drain_seconds + coordproto::slot::Retention::default().lease_ttl.as_secs() / 3 + 60;
    assert!(pod["terminationGracePeriodSeconds"].as_u64().unwrap() >= stop);
    assert!(CONTAINER.contains(&format!("\nUSER {0}:{0}\n", pod["securityContext"]["runAsUser"])));
}
