//! The manual's procedures, one after another on one fleet. The operator has a copy of the files, and each host has its own.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use engine::env::{Env, Instant};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::process::Command;

use super::*;
use crate::distance::{activate, answers};
use crate::prometheus::shipped::read;

const SEATS: usize = 12;
const CLIENTS: usize = 3;

/// The pause between two messages during a stop. It is so short that some meet the moment in which the leaders move.
const SEND_INTERVAL: Duration = Duration::from_millis(15);
/// How soon each must start its turn. A missed one would wait 30 s.
const TURN_STARTS_WITHIN: Duration = Duration::from_secs(5);

struct Operator {
    env: Env,
    members: BTreeMap<String, Node>,
    clients: Vec<Node>,
    /// Makes the names of clients and the ids of messages unique.
    serial: Cell<usize>,
    provider: Provider,
    /// When the provider first saw each line of a request's last message.
    first_seen: Arc<Mutex<BTreeMap<String, Instant>>>,
    api_port: u16,
    client_port: u16,
    /// It has the operator's copy in `fleet`, and the hosts' directories in `hosts`.
    dir: tempfile::TempDir,
}

impl Operator {
    async fn with_new_fleet() -> Operator {
        let env = Env::system();
        let first_seen = Arc::<Mutex<BTreeMap<String, Instant>>>::default();
        let (seen, clock) = (first_seen.clone(), env.clone());
        let provider = Provider::start(move |request| {
            for line in request.last().lines() {
                seen.lock().entry(line.to_owned()).or_insert_with(|| clock.now());
            }
            Reply::Says("yes".into())
        });
        let mut operator = Operator {
            env,
            members: BTreeMap::new(),
            clients: Vec::new(),
            serial: Cell::new(0),
            provider: provider.await,
            first_seen,
            api_port: kit::free_port(),
            client_port: kit::free_port(),
            dir: tempfile::tempdir().unwrap(),
        };
        let Operator { api_port, client_port, .. } = operator;
        let port = kit::free_port();
        let members = format!("n1=127.0.0.1:{port} n2=127.0.0.2:{port} n3=127.0.0.3:{port}");
        operator.sh(&format!("crewlet init fleet {members} --api-port {api_port} --client-port {client_port}")).await;
        operator.sh("mkdir hosts && cp -r fleet/n? hosts").await;
        operator.start_members(&["n1", "n2", "n3"]).await;
        operator.replace_clients().await;
        let roles = Value::from_iter((0..SEATS).map(|number| (format!("s{number}"), json!({}))));
        activate(operator.member(), roles, &operator.provider).await;
        operator
    }

    fn path(&self, below: &str) -> PathBuf {
        self.dir.path().join(below)
    }

    fn next_serial(&self) -> usize {
        self.serial.replace(self.serial.get() + 1)
    }

    fn member(&self) -> &Node {
        self.members.values().next().unwrap()
    }

    /// Runs commands on the operator's machine. They must print no warning.
    async fn sh(&self, script: &str) {
        let path = format!("{}:{}", Path::new(CREWLET).parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut command = Command::new("sh");
        let ended = command.args(["-ec", script]).env("PATH", path).current_dir(&self.dir).output().await.unwrap();
        assert!(ended.status.success() && ended.stderr.is_empty(), "{script}: {ended:?}");
    }

    async fn copy_to_hosts(&self, file: &str) {
        self.sh(&format!(r#"for file in fleet/n?/{file}; do cp "$file" "hosts/${{file#fleet/}}"; done"#)).await;
    }

    async fn start_members(&mut self, ids: &[&str]) {
        for id in ids {
            let home = self.path(&format!("hosts/{id}"));
            let mut node = testbed::Node::new(&home, ["run".into(), home.join("node.toml")]);
            (*id).clone_into(&mut node.name);
            node.url = format!("https://127.0.0.{}:{}", &id[1..], self.api_port);
            node.ca = Some(self.path("fleet/operator/ca.pem"));
            fs::read_to_string(self.path("fleet/operator/token")).unwrap().trim().clone_into(&mut node.token);
            self.members.insert((*id).to_owned(), Node::launch(Command::new(CREWLET), node, &[]));
        }
        join_all(self.members.values().map(Node::joined)).await;
    }

    /// Starts client nodes with the present members and the newest credential, and then stops the earlier ones.
    async fn replace_clients(&mut self) {
        let members =
            Vec::from_iter(self.members.keys().map(|id| format!("127.0.0.{}:{}", &id[1..], self.client_port)));
        let credential = fs::read_to_string(self.path("fleet/operator/join-credential")).unwrap();
        let variables = [("CREWLET_JOIN", &*members.join(",")), ("CREWLET_JOIN_CREDENTIAL", &credential)];
        let earlier = std::mem::take(&mut self.clients);
        for _ in 0..CLIENTS {
            let node = testbed::Node::new(&self.path(&format!("hosts/client{}", self.next_serial())), ["run"]);
            self.clients.push(Node::launch(Command::new(CREWLET), node, &variables));
        }
        join_all(self.clients.iter().map(|client| client.logged("presence_announced", 1))).await;
        for client in earlier {
            self.stop_under_load(client).await;
        }
    }

    async fn stop_member(&mut self, id: &str) {
        self.member().succeeds(&["ok-to-stop", id], "").await;
        // Its stop then disturbs the most requests.
        self.member().succeeds(&["lead", id], "").await;
        let member = self.members.remove(id).unwrap();
        self.stop_under_load(member).await;
    }

    /// Stops a node as a service manager does. Meanwhile one seat after another gets a message.
    async fn stop_under_load(&self, mut node: Node) {
        self.all_seats_answer().await;
        let has_ended = Cell::new(false);
        let stop = async {
            node.signal(Signal::TERM);
            assert_eq!(node.ended().await, Some(0), "{}", node.read("log"));
            has_ended.set(true);
        };
        let send = async {
            let mut sent = Vec::new();
            while !has_ended.get() || sent.len() < SEATS {
                sent.push(engine::tasks::spawn(self.send()));
                self.env.sleep(SEND_INTERVAL).await;
            }
            join_all(sent.into_iter().map(engine::tasks::Task::join)).await
        };
        let mut longest = Duration::ZERO;
        let sent = tokio::join!(stop, send).1;
        for (text, at) in &sent {
            let seen = async || self.first_seen.lock().get(text).copied().ok_or_else(|| format!("{text} has no turn"));
            longest = longest.max(self.member().eventually(seen).await.since(*at));
        }
        println!("{} stopped: {} messages waited {longest:?} at most", node.home.display(), sent.len());
        if longest > TURN_STARTS_WITHIN {
            let logs =
                String::from_iter(self.members.values().chain(&self.clients).chain([&node]).map(|it| it.read("log")));
            panic!("a message waited {longest:?}\n{logs}");
        }
    }

    /// Sends a message until a member has stored it. Returns its text, and when the first attempt began.
    fn send(&self) -> impl Future<Output = (String, Instant)> + use<> {
        let serial = self.next_serial();
        let member = self.member();
        let text = format!("message {serial}");
        let request = member.http.post(format!("{}/seats/s{}/messages", member.url, serial % SEATS));
        let request = request.bearer_auth(&member.token).json(&json!({"id": format!("m{serial}"), "text": text}));
        let env = self.env.clone();
        async move {
            let began = env.now();
            loop {
                match request.try_clone().unwrap().send().await {
                    Ok(reply) if reply.status().is_success() => return (text, began),
                    other => assert!(env.now().since(began) < ROUTED, "{other:?}"),
                }
                env.sleep(SEND_INTERVAL).await;
            }
        }
    }

    async fn all_seats_answer(&self) {
        let seats = Vec::from_iter((0..SEATS).map(|number| format!("s{number}")));
        join_all(seats.iter().map(|seat| answers(self.member(), seat))).await;
    }

    /// Every node is live and holds seats, no node has a fault, and every seat answers.
    async fn all_work_after(&self, procedure: &str) {
        let is_sound = |fleet: &Value| {
            let holders = fleet["nodes"].as_array().unwrap().iter().filter(|node| node["seats"].as_u64() > Some(0));
            let has_no_fault = fleet["faults"].as_object().unwrap().values().all(|faults| *faults == json!([]));
            holders.count() == 3 + CLIENTS && has_no_fault
        };
        self.member().shows("/query/fleet", is_sound).await;
        self.all_seats_answer().await;
        println!("all nodes work after {procedure}");
    }

    async fn rotate_the_credential(&mut self) {
        let page = read("docs/operating/security.md");
        let section = page.split_once("## Rotate or revoke a join credential").unwrap().1;
        let blocks = Vec::from_iter(section.split("```sh").skip(1).map(|rest| rest.split_once("```").unwrap().0));
        let [add, remove] = blocks[..] else { panic!("{section}") };
        for (reloads, script) in (1..).zip([add, remove]) {
            self.sh(script).await;
            self.copy_to_hosts("join-credentials").await;
            join_all(self.members.values().map(|member| member.logged("join_credentials_reloaded", reloads))).await;
            if script == add {
                self.replace_clients().await;
            }
        }
    }

    async fn replace_a_member(&mut self) {
        self.sh(r#"sed -i 's/^"n3" = "127.0.0.3/"n4" = "127.0.0.4/' fleet/n?/node.toml"#).await;
        self.sh("crewlet init fleet --remove n3 && crewlet init fleet --add n4=127.0.0.4 && cp -r fleet/n4 hosts")
            .await;
        self.copy_to_hosts("node.toml").await;
        self.start_members(&["n4"]).await;
        self.stop_member("n3").await;
        self.member().succeeds(&["retire", "n3"], "").await;
        for id in ["n1", "n2"] {
            self.stop_member(id).await;
            self.start_members(&[id]).await;
        }
        self.replace_clients().await;
    }

    async fn renew_the_certificates(&self) {
        self.sh("crewlet init fleet --renew").await;
        self.copy_to_hosts("node.pem").await;
        for member in self.members.values() {
            member.signal(Signal::HUP);
            member.logged("broker_certificate_reloaded", 1).await;
        }
    }

    async fn restore(&mut self) {
        let backup = self.path("backup");
        let seat = format!("s{}", self.serial.get() % SEATS);
        let id = format!("m{}", self.serial.get());
        self.send().await;
        self.member().must(&["seats", "show", &seat, &id, "--wait"], "").await;
        self.member().run(&["backup", text(&backup)], "").await;
        let old = std::mem::take(&mut self.clients).into_iter().chain(std::mem::take(&mut self.members).into_values());
        for mut node in old {
            node.kill(&self.env).await.unwrap();
        }
        self.sh("rm -r hosts/n?/data").await;
        self.start_members(&["n1", "n2", "n4"]).await;
        self.replace_clients().await;
        self.member().run(&["restore", text(&backup)], "").await;
        assert!(self.member().succeeds(&["seats", "show", &seat, &id], "").await.contains("yes"));
    }
}

#[tokio::test]
#[ignore = "takes minutes: `.ci/long procedures`"]
async fn procedures_pass_in_a_row_and_no_orderly_stop_delays_a_message() {
    let mut operator = Operator::with_new_fleet().await;
    operator.all_work_after("the start").await;
    operator.rotate_the_credential().await;
    operator.all_work_after("the rotation of the credential").await;
    operator.replace_a_member().await;
    operator.all_work_after("the replacement").await;
    operator.renew_the_certificates().await;
    operator.all_work_after("the renewal").await;
    operator.restore().await;
    operator.all_work_after("the restore").await;
}
