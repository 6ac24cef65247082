//! Turns that call the tools of a real MCP server.

mod http;
mod stdio;
mod texts;

use std::io;

use crewlet_state::stage::Part;
use rustix::process::{Signal, getpgrp, getpid, kill_process_group};

use super::*;
use crate::mcp::State;
use crate::turn::toolbox::{Called, Meta, Toolbox};

const NO_PROVIDER: &str = "http://127.0.0.1:1";
const KEYS: [&str; 2] = ["sk-one", "sk-two"];

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/node/run/mcp_server.py");

/// The guard of the server's process group: a node starts its own program for that, which is this test here.
#[test]
fn guard() {
    if std::env::args().nth(1).as_deref() == Some("guard") && getpgrp() == getpid() {
        let _read = io::copy(&mut io::stdin(), &mut io::sink());
        let _gone = kill_process_group(getpgrp(), Signal::KILL);
    }
}

impl Fleet {
    /// A server that keeps its files in a folder of that name.
    fn server(&self, name: &str) -> Value {
        json!({"command": "python3", "args": [SCRIPT, self.dir.path().join(name), "--tools"]})
    }

    /// What the server has noted about its processes.
    fn notes(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name).join("notes")).unwrap()
    }
}

/// The servers of a node, without turns.
struct Bench {
    servers: Servers,
    fleet: Fleet,
}

impl Bench {
    fn new() -> Bench {
        let fleet = Fleet::new();
        Bench { servers: Servers::new(fleet.env.clone()), fleet }
    }

    /// Applies a company, and returns the toolbox of the seat `ada`.
    async fn toolbox(&self, applied: &Arc<Applied>) -> Toolbox {
        self.servers.apply(applied).await.unwrap();
        Toolbox::of(&self.servers, applied, "ada").await
    }

    /// Whether the server `wiki` has this state.
    fn is(&self, state: State) -> bool {
        self.servers.rows().borrow()["wiki"].state == state
    }
}

/// A company with these servers.
fn with(servers: Value) -> Arc<Applied> {
    let mut company = company(NO_PROVIDER);
    company["mcp_servers"] = servers;
    applied(&company, KEYS)
}

async fn call(tools: &Toolbox, name: &str, arguments: &str) -> Called {
    tools
        .call(tools.prepare(name, arguments).unwrap(), Meta { id: "c-1", seat: "ada", token: 7, conversation: None })
        .await
}

fn ok(text: &str) -> Called {
    Called::Ok(text.to_owned())
}

fn names(tools: &Toolbox) -> Vec<&str> {
    tools.offered.iter().map(|tool| tool["function"]["name"].as_str().unwrap()).collect()
}

/// Moves the clock forward. It does not stay paused, because real servers answer in real time.
pub(super) async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
    tokio::task::yield_now().await;
}

#[tokio::test]
async fn tool_of_a_server_is_called_and_its_end_is_a_result() {
    let provider = Provider::start(|request| match request.body["messages"].as_array().unwrap().len() {
        2 => Reply::Calls("wiki__count", json!({"of": "apples"})),
        4 => Reply::Calls("wiki__end", json!({})),
        _ => Reply::Says("seven".to_owned()),
    })
    .await;
    let fleet = Fleet::new();
    let mut company = company(&provider.url);
    company["mcp_servers"] = json!({"wiki": fleet.server("wiki")});
    let node = fleet.node("n1", &company).await;
    node.servers.apply(&company_of(&node.runtime)).await.unwrap();
    node.says(&seat("ada"), "How many apples?").await;
    let requests = provider.requests();
    assert_eq!(offered(&requests[0]), ["wiki__count", "wiki__end"]);
    assert_eq!(requests[1].last(), "7 apples");
    assert!(requests[2].last().contains("the connection to the server ended"), "{}", requests[2].last());
    assert_eq!(requests.len(), 3);

    // Later calls go to the server's new child.
    fleet.until("it starts again", || fleet.notes("wiki").matches("began").count() == 2).await;
    fleet.until("it runs", || node.servers.rows().borrow()["wiki"].state == State::Running).await;
    let tools = Toolbox::of(&node.servers, &company_of(&node.runtime), "ada").await;
    assert_eq!(call(&tools, "wiki__count", r#"{"of": "figs"}"#).await, ok("7 figs"));
    node.servers.stop().await;
}

#[tokio::test]
async fn own_server_of_a_seat_serves_this_seat_until_it_is_given_up() {
    let provider = Provider::start(|_| Reply::Says("yes".to_owned())).await;
    let fleet = Fleet::new();
    let mut company = company(&provider.url);
    company["mcp_servers"] = json!({"mail": fleet.server("mail")});
    company["mcp_servers"]["mail"]["shared"] = false.into();
    company["roles"]["ada"]["mcp_servers"] = json!({"mail": {"env": {"KEY": "${ONE}"}}});
    let node = fleet.node("n1", &company).await;
    let applied = company_of(&node.runtime);
    node.servers.start_own("ada", &applied).unwrap();
    node.servers.apply(&applied).await.unwrap();
    for handle in ["ada", "bob"] {
        node.says(&seat(handle), "Mail?").await;
    }
    let requests = provider.requests();
    assert_eq!(offered(&requests[0]), ["mail__count", "mail__end"]);
    assert!(requests[1].body.get("tools").is_none(), "it is not for another seat");
    node.servers.stop_own("ada", std::future::pending()).await;
    assert!(node.servers.rows().borrow().is_empty());
    assert_eq!(fleet.notes("mail"), "began with sk-one\nended\n");
}

/// The next holder of a seat may start the same server at any moment.
#[tokio::test]
async fn own_server_of_a_fenced_seat_is_killed_at_once() {
    let fleet = Fleet::new();
    let mut company = company("http://127.0.0.1:1");
    company["mcp_servers"] = json!({"mail": fleet.server("mail")});
    company["mcp_servers"]["mail"]["args"].as_array_mut().unwrap().push("--stubborn".into());
    company["mcp_servers"]["mail"]["shared"] = false.into();
    company["roles"]["ada"]["mcp_servers"] = json!({"mail": {}});
    let node = fleet.node("n1", &company).await;
    node.servers.start_own("ada", &company_of(&node.runtime)).unwrap();
    assert_eq!(Toolbox::of(&node.servers, &company_of(&node.runtime), "ada").await.offered.len(), 2);
    let seat = seat("ada");
    seat.end(crate::seats::End::Fenced);
    node.servers.stop_own("ada", seat.fenced()).await;
    assert_eq!(fleet.notes("mail"), "began with no key\n", "it was not asked to end");
}

/// The names of the tools in a request.
fn offered(request: &provider::Request) -> Vec<&str> {
    let tools = request.body["tools"].as_array().unwrap();
    tools.iter().map(|tool| tool["function"]["name"].as_str().unwrap()).collect()
}
