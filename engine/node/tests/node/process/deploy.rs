//! The files in `docs/deploy` agree with the node. `.ci/deploy` checks them with the tools of their formats.

use std::process::Command;

use crewlet::config::{Broker, Settings};

use super::*;

const UNIT: &str = include_str!("../../../../../docs/deploy/crewlet.service");
const MANIFEST: &str = include_str!("../../../../../docs/deploy/kubernetes.yaml");
const CONTAINER: &str = include_str!("../../../../../docs/deploy/Containerfile");
const MANUAL: &str = include_str!("../../../../../docs/operating/deploy.md");

fn setting(key: &str) -> &'static str {
    UNIT.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).expect(key)
}

fn object(kind: &str, name: &str) -> Value {
    let mut objects = MANIFEST.split("\n---\n").map(|text| serde_saphyr::from_str::<Value>(text).unwrap());
    objects.find(|object| object["kind"] == kind && object["metadata"]["name"] == name).expect(name)
}

fn named<'a>(list: &'a Value, name: &str) -> Option<&'a Value> {
    list.as_array().unwrap().iter().find(|entry| entry["name"] == name)
}

/// The remaining words of the manual's command that begins with `start`.
fn arguments(start: &str) -> Vec<String> {
    let manual = MANUAL.split_once("## Kubernetes").unwrap().1.replace("\\\n", "");
    let rest = manual.lines().find_map(|line| line.strip_prefix(start)).expect(start);
    rest.split_whitespace().map(str::to_owned).collect()
}

/// The pod's volume `settings`, with the secrets that the manual makes from the files of `crewlet init`.
fn settings_volume(pod: &Value) -> tempfile::TempDir {
    let (made, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut init = Command::new(env!("CARGO_BIN_EXE_crewlet"));
    let output = init.arg("init").args(arguments("crewlet init ")).current_dir(made.path()).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    for source in named(&pod["volumes"], "settings").unwrap()["projected"]["sources"].as_array().unwrap() {
        if let Some(name) = source["configMap"]["name"].as_str() {
            let map = object("ConfigMap", name);
            fs::write(volume.path().join("node.toml"), map["data"]["node.toml"].as_str().unwrap()).unwrap();
            continue;
        }
        let (name, items) = (source["secret"]["name"].as_str().unwrap(), source["secret"]["items"].as_array());
        let words = arguments(&format!("kubectl create secret generic {name} "));
        for (key, file) in words.iter().filter_map(|word| word.strip_prefix("--from-file=")?.split_once('=')) {
            let path = match items {
                Some(items) => items.iter().find(|item| item["key"] == key).and_then(|item| item["path"].as_str()),
                None => Some(key),
            };
            if let Some(path) = path {
                fs::copy(made.path().join(file), volume.path().join(path)).expect(file);
            }
        }
    }
    volume
}

/// The warnings of `crewlet check` for a valid node file. A missing file or a wrong certificate is only a warning.
fn warnings(file: &Path, node: Option<&str>) -> Vec<Value> {
    let mut check = Command::new(env!("CARGO_BIN_EXE_crewlet"));
    check.env_clear().env("XDG_DATA_HOME", file.parent().unwrap()).envs(node.map(|id| ("CREWLET_NODE_ID", id)));
    let output = check.args(["check", "--output", "json"]).arg(file).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    report["files"][0]["warnings"].as_array().unwrap().clone()
}

fn node_file(config_map: &str) -> Value {
    let map = object("ConfigMap", config_map);
    toml::from_str(map["data"]["node.toml"].as_str().unwrap()).unwrap()
}

/// Only the node may get SIGTERM: its broker and its MCP servers serve the turns that it drains.
#[test]
fn unit_signals_only_the_node_and_outwaits_its_watchdog() {
    assert_eq!([setting("KillMode"), setting("Type")], ["mixed", "notify"]);
    let lease_ttl = coordproto::slot::RetentionSettings::default().lease_ttl;
    assert!(setting("WatchdogSec").parse::<u64>().unwrap() > lease_ttl.as_secs());

    let invalid = Command::new(env!("CARGO_BIN_EXE_crewlet")).args(["run", "absent.toml"]).output();
    assert_eq!(setting("RestartPreventExitStatus").parse().ok(), invalid.unwrap().status.code());
}

#[test]
fn unit_reloads_through_a_socket_in_its_runtime_directory() {
    let socket = format!("/run/{}/reload", setting("RuntimeDirectory"));
    let file = "/etc/crewlet/node.toml";
    assert!(
        setting("ExecStart").ends_with(&format!(" run {file} --supervise --reload-on-sighup --reload-socket {socket}"))
    );
    assert!(setting("ExecReload").ends_with(&format!("/crewlet reload {socket}")));
}

#[test]
fn node_file_of_the_stateful_set_names_its_pods_and_ports() {
    let (set, service) = (object("StatefulSet", "crewlet"), object("Service", "crewlet-peers"));
    let (name, pod) = (set["metadata"]["name"].as_str().unwrap(), &set["spec"]["template"]["spec"]);
    let container = &pod["containers"][0];
    let port = |name: &str| {
        let port = named(&container["ports"], name);
        u16::try_from(port.unwrap()["containerPort"].as_u64().unwrap()).unwrap()
    };

    let dir = settings_volume(pod);
    let pods: Vec<_> = (0..set["spec"]["replicas"].as_u64().unwrap()).map(|at| format!("{name}-{at}")).collect();
    for pod in &pods {
        let warnings = warnings(&dir.path().join("node.toml"), Some(pod.as_str()));
        assert!(warnings.is_empty(), "{pod}: {warnings:?}");
    }

    let keys = node_file("crewlet");
    let backup = &keys["backup"];
    assert_eq!(keys["stream"]["cluster"]["clients"]["port"], port("clients"));
    let variables = |variable: &str| (variable == "CREWLET_NODE_ID").then(|| pods[2].clone().into());
    let settings = Settings::load(Some(&dir.path().join("node.toml")), &variables).unwrap();

    let Broker::Embedded(broker) = settings.broker else { panic!("each pod has a broker") };
    let (cluster, domain) = (broker.cluster.unwrap(), set["spec"]["serviceName"].as_str().unwrap());
    let peers = pods.iter().map(|pod| (pod.clone(), format!("{pod}.{domain}:{}", port("cluster"))));
    assert_eq!(cluster.peers, peers.collect());
    assert!(cluster.listen.ip().is_unspecified() && cluster.listen.port() == port("cluster"));
    let api = settings.api.unwrap();
    assert_eq!((api.host.as_str(), api.port), ("0.0.0.0", port("api")));
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        assert_eq!(container[probe]["httpGet"]["scheme"], "HTTPS");
    }
    let members: Vec<_> = pods.iter().map(|pod| format!("{pod}.{domain}:{}", port("clients"))).collect();
    assert_eq!(node_file("crewlet-client")["stream"]["join"]["members"], json!(members));
    assert!(CONTAINER.contains(&format!("\nEXPOSE {} {} {}\n", port("api"), port("cluster"), port("clients"))));

    // A new fleet is not ready until it has a company, and gets one only after its pods have found each other.
    assert!(service["metadata"]["name"] == domain && service["spec"]["publishNotReadyAddresses"] == true);
    assert_eq!(set["spec"]["podManagementPolicy"], "Parallel");

    let mounts = container["volumeMounts"].as_array().unwrap();
    let data = mounts.iter().find(|mount| mount["name"] == set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"]);
    let data = data.unwrap()["mountPath"].as_str().unwrap();
    assert!(settings.store.starts_with(data) && broker.directory.unwrap().starts_with(data));
    assert!(Path::new(backup["path"].as_str().unwrap()).starts_with(data));
    // The node asks systemd for the same time.
    let stop =
        settings.about.drain_seconds + coordproto::slot::RetentionSettings::default().lease_ttl.as_secs() / 3 + 60;
    let clients = object("Deployment", "crewlet-client");
    for pod in [pod, &clients["spec"]["template"]["spec"]] {
        assert!(pod["terminationGracePeriodSeconds"].as_u64().unwrap() >= stop);
        assert!(CONTAINER.contains(&format!("\nUSER {0}:{0}\n", pod["securityContext"]["runAsUser"])));
    }
}

#[test]
fn client_pod_gets_only_its_node_file_and_the_join_credential() {
    let clients = object("Deployment", "crewlet-client");
    let pod = &clients["spec"]["template"]["spec"];
    let dir = settings_volume(pod);
    let mut files: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    files.sort();
    assert_eq!(files, ["join-credential", "node.toml"]);
    assert_eq!(pod["containers"][0]["env"], json!([{"name": "XDG_DATA_HOME", "value": "/tmp"}]));

    // The members have the role `data`, which the check of one file cannot know.
    let warnings = warnings(&dir.path().join("node.toml"), None);
    assert!(warnings.iter().all(|warning| warning["path"] == "node.roles"), "{warnings:?}");
}

#[test]
fn selectors_of_the_members_match_no_client_pod() {
    let (set, clients) = (object("StatefulSet", "crewlet"), object("Deployment", "crewlet-client"));
    let pod = &set["spec"]["template"]["spec"];
    let apart = &pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][0];
    for selector in [
        &object("Service", "crewlet")["spec"]["selector"],
        &object("Service", "crewlet-peers")["spec"]["selector"],
        &object("PodDisruptionBudget", "crewlet")["spec"]["selector"]["matchLabels"],
        &apart["labelSelector"]["matchLabels"],
        &pod["topologySpreadConstraints"][0]["labelSelector"]["matchLabels"],
    ] {
        let selects = |owner: &Value| {
            let labels = &owner["spec"]["template"]["metadata"]["labels"];
            selector.as_object().unwrap().iter().all(|(key, value)| labels.get(key) == Some(value))
        };
        assert!(selects(&set) && !selects(&clients), "{selector}");
    }
}
