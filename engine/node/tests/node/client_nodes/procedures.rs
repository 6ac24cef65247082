//! The manual's procedures on members that are 30 ms apart, with two nodes that have a broker and two client nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::*;
use crate::distance::{activate, answers, count_outcomes, store_outcomes};

struct Operator {
    /// By the index of the file.
    nodes: BTreeMap<usize, Node>,
    fleet: Fleet,
    provider: Provider,
    /// The last fencing token of each node's lock.
    tokens: BTreeMap<usize, u64>,
    dir: tempfile::TempDir,
}

impl Operator {
    /// The files of three members and two further brokers.
    async fn new() -> Operator {
        let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
        let mut fleet = Fleet(testbed::Fleet::init(dir.path(), Some(CREWLET.as_ref()), 3, &[]).await.unwrap());
        fleet.network().set_round_trip(Duration::from_millis(30));
        for _ in 0..2 {
            fleet.add_non_member().await.unwrap();
        }
        Operator { nodes: BTreeMap::new(), fleet, provider, tokens: BTreeMap::new(), dir }
    }

    /// Edits the files of an existing cluster, and adds those of two client nodes.
    async fn admit_clients(&mut self) {
        let credential = self.fleet.join_credential();
        fs::write(&credential, new_credential(&self.fleet.home(0).join("ca.pem")).await).unwrap();
        self.set_cluster(&json!({"clients": {"port": kit::free_port(), "credentials_file": credential}}));
        for _ in 0..2 {
            self.fleet.add_client().unwrap();
        }
    }

    /// Changes the files of the nodes with a broker.
    fn set(&mut self, settings: &Value) {
        let clients = Vec::from_iter(
            self.fleet.files.iter().cloned().enumerate().filter(|(_, file)| file["stream"]["join"].is_object()),
        );
        self.fleet.set(settings);
        clients.into_iter().for_each(|(index, file)| self.fleet.files[index] = file);
    }

    fn set_cluster(&mut self, cluster: &Value) {
        self.set(&json!({"stream": {"cluster": cluster}}));
    }

    async fn new_member(&mut self) -> usize {
        let index = self.fleet.add_member().await.unwrap();
        self.set_cluster(&json!({"peers": self.fleet.files[index]["stream"]["cluster"]["peers"]}));
        index
    }

    async fn start(&mut self, all: impl IntoIterator<Item = usize>) {
        self.nodes.extend(all.into_iter().map(|index| (index, self.fleet.start(index, &[]))));
        join_all(self.nodes.values().map(Node::joined)).await;
    }

    /// Restarts the nodes one by one. Meanwhile the seats may move, and each answers after each restart.
    async fn restart(&mut self, all: impl IntoIterator<Item = usize>) {
        let seats = Vec::from_iter(self.nodes.values().map(|node| node.name.clone()));
        activate(&self.nodes[&0], Value::from_iter(seats.iter().map(|seat| (seat, json!({})))), &self.provider).await;
        for index in all {
            self.nodes[&0].succeeds(&["ok-to-stop", self.fleet.name(index)], "").await;
            self.nodes.remove(&index).unwrap().stop().await;
            self.start([index]).await;
            join_all(seats.iter().map(|seat| answers(&self.nodes[&index], seat))).await;
        }
        for log in self.nodes.values().map(|node| node.read("log")) {
            assert!(!log.contains("seat_lease_lost") && !log.contains("presence_lost"), "{log}");
        }
    }

    /// Kills all nodes, and deletes the data of these.
    async fn lose(&mut self, data: impl IntoIterator<Item = usize>) {
        for mut node in std::mem::take(&mut self.nodes).into_values() {
            node.kill(&engine::env::Env::system()).await.unwrap();
        }
        data.into_iter().for_each(|index| fs::remove_dir_all(self.fleet.home(index).join("data")).unwrap());
    }

    /// Each node's own seat answers a message, and each node grants a lease with a higher token than before.
    async fn all_work_after(&mut self, procedure: &str) {
        let (indexes, nodes): (Vec<_>, Vec<_>) = std::mem::take(&mut self.nodes).into_iter().unzip();
        pinned_company(&nodes, &self.provider).await;
        for (index, token) in indexes.iter().zip(join_all(nodes.iter().map(|node| works(node, &node.name))).await) {
            assert!(self.tokens.insert(*index, token) < Some(token), "{procedure}");
        }
        println!("{} nodes work after {procedure}", nodes.len());
        self.nodes = indexes.into_iter().zip(nodes).collect();
    }
}

#[tokio::test]
#[ignore = "takes minutes: `.ci/long procedures`"]
async fn first_clients_renewal_and_rotations_leave_every_node_at_work() {
    let mut operator = Operator::new().await;
    operator.start(0..5).await;
    operator.all_work_after("the start").await;
    operator.admit_clients().await;
    operator.restart([0]).await;
    operator.start(5..7).await;
    operator.restart(1..5).await;
    operator.all_work_after("the first client nodes").await;

    operator.fleet.run_init(&["--renew"]).await.unwrap();
    for (_, node) in operator.nodes.range(..5) {
        node.signal(Signal::HUP);
        node.logged("broker_certificate_reloaded", 1).await;
        node.logged("tokens_and_keys_reloaded", 1).await;
    }
    operator.all_work_after("the renewal").await;

    let previous = fs::read_to_string(operator.fleet.home(0).join("cluster-secret")).unwrap();
    for previous in [json!(previous.trim()), Value::Null] {
        operator.set_cluster(
            &json!({"secret": "the second secret of the fleet", "secret_file": null, "previous_secret": previous}),
        );
        operator.restart([3, 4, 0, 1, 2]).await;
    }
    operator.all_work_after("the rotation of the secret").await;

    for (round, (listed, active)) in (2..).zip([("A", "A"), ("AE", "E"), ("E", "E")]) {
        let key = |id: char| json!({"id": id, "material": format!("{}=", id.to_string().repeat(43))});
        operator.set(&json!({"secrets": {"active_key_id": active, "keys": Value::from_iter(listed.chars().map(key))}}));
        for (index, node) in operator.nodes.range(..5) {
            operator.fleet.write(*index).unwrap();
            node.signal(Signal::HUP);
            node.logged("tokens_and_keys_reloaded", round).await;
        }
        operator.nodes[&0].succeeds(&["secrets", "rekey"], "").await;
        operator.all_work_after("a step of the rotation of the key").await;
    }
}

#[tokio::test]
#[ignore = "takes minutes: `.ci/long procedures`"]
async fn growth_and_replacement_leave_every_node_at_work() {
    let mut operator = Operator::new().await;
    operator.admit_clients().await;
    let stream = operator.fleet.files[0]["stream"].clone();
    operator.fleet.files[0]["stream"] = json!({"store_dir": stream["store_dir"]});
    operator.start([0]).await;
    operator.all_work_after("a start alone").await;
    operator.nodes.remove(&0).unwrap().stop().await;
    operator.fleet.files[0]["stream"] = stream;
    operator.start(0..7).await;
    operator.all_work_after("the growth to three").await;

    let successor = operator.new_member().await;
    operator.set_cluster(&json!({"peers": {"n3": null}}));
    operator.nodes.remove(&2);
    operator.start([successor]).await;
    operator.nodes[&0].succeeds(&["retire", "n3"], "").await;
    operator.restart([0, 1, 3, 4]).await;
    operator.all_work_after("the replacement").await;

    let further = [operator.new_member().await, operator.new_member().await];
    operator.start(further).await;
    operator.restart([0, 1, successor, 3, 4]).await;
    operator.nodes[&5].until_told(&["fleet"], "", |_, told| told.contains("2 more of 5 members may fail")).await;
    operator.all_work_after("the growth to five").await;
}

#[tokio::test]
#[ignore = "takes minutes: `.ci/long procedures`"]
async fn restore_and_recovery_keep_every_record_and_leave_every_node_at_work() {
    let mut operator = Operator::new().await;
    operator.admit_clients().await;
    operator.start(0..7).await;
    operator.all_work_after("the start").await;
    store_outcomes(&operator.nodes[&0], 10_000).await;
    operator.nodes[&0].until_told(&["fleet"], "", |_, told| told.contains("1 more of 3 members may fail")).await;
    operator.lose([0, 1, 3, 4]).await;
    operator.set_cluster(&json!({"name": "second"}));
    let (exit, told) = kit::run(CREWLET, &["recover", text(&operator.fleet.write(2).unwrap())], &[], "").await;
    assert_eq!(exit, 0, "{told}");
    operator.start(0..7).await;
    operator.all_work_after("the recovery").await;
    assert_eq!(count_outcomes(&operator.nodes[&0]).await, 10_000);

    store_outcomes(&operator.nodes[&0], 100_000).await;
    let backup = operator.dir.path().join("backup");
    operator.nodes[&5].run(&["backup", text(&backup)], "").await;
    operator.lose(0..5).await;
    operator.start(0..7).await;
    operator.nodes[&0].run(&["restore", text(&backup)], "").await;
    operator.all_work_after("the restore").await;
    assert_eq!(count_outcomes(&operator.nodes[&0]).await, 100_000);
}
