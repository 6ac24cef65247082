//! A held seat as a node works it: inbox, journal, provider, and a real MCP server that notes its calls.

use crewlet_state::observe::activity::Activity;
use crewlet_state::observe::changes::Changes;
use crewlet_state::stage::Part;
use engine::store::Bucket;
use nodeproto::record::journal::entries_of;
use nodeproto::record::outcome::CallResult;
use nodeproto::wait::Wait;

use super::*;
use crate::inbox::{self, Agents, Found, Inboxes};
use crate::seats::brake::Brakes;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/node/run/journal_server.py");

/// A node that holds the seat `ada`. Dropping it is the death of its process.
pub(super) struct Holder {
    pub(super) node: Node,
    pub(super) seat: Seat,
    pub(super) waits: Waits,
    pub(super) working: Task<()>,
}

impl Fleet {
    /// A company whose server `mail` has the tools `send` and `look`. Only `look` is read-only.
    pub(super) fn with_mail(&self, url: &str) -> Value {
        let mut company = company(url);
        company["mcp_servers"] = json!({"mail": {"command": "python3", "args": [SCRIPT, self.dir.path()]}});
        company
    }

    /// Lets the calls with `"hang": true` hang, or not.
    pub(super) fn hang(&self, hangs: bool) {
        let file = self.dir.path().join("hang");
        if hangs { std::fs::write(file, "") } else { std::fs::remove_file(file) }.unwrap();
    }

    /// The parameters of each call that reached the server.
    pub(super) fn calls(&self) -> Vec<Value> {
        let calls = std::fs::read_to_string(self.dir.path().join("calls")).unwrap_or_default();
        let whole = calls.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        whole.map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Starts a node that holds `ada` with this fencing token.
    pub(super) async fn holder(&self, token: u64, company: &Value) -> Holder {
        let node = self.node(&format!("n{token}"), company).await;
        node.servers.apply(&company_of(&node.runtime)).await.unwrap();
        let (env, fleet_store) = (self.env.clone(), node.fleet_store.clone());
        let (seat, waits) = (Seat::new("ada", token, []), Waits::new(env.clone()));
        let brakes = Brakes::new(env.clone(), fleet_store.clone(), Changes::new(env.clone(), fleet_store.clone()));
        let agents = Agents { turns: node.turns.clone(), brakes, activity: Activity::new(env.clone()) };
        let (skips, held) = (inbox::SkipLog::new(&env, &fleet_store, &node.local), seat.clone());
        let inboxes = Inboxes::new(env, fleet_store, node.runtime.clone(), 4, waits.clone(), skips);
        let working = tasks::spawn(async move { inboxes.work(&held, &agents).await });
        Holder { node, seat, waits, working }
    }

    /// Sends messages whose ids are their texts.
    pub(super) async fn send(&self, texts: &[&str]) {
        for text in texts {
            self.send_in(None, text).await;
        }
    }

    /// As [`Fleet::send`], with one message in a conversation.
    pub(super) async fn send_in(&self, conversation: Option<&str>, text: &str) {
        let (key, at) = (conversation.map(|key| key.parse().unwrap()), self.env.wall());
        let delivery = Delivery { id: text.to_owned(), at, ..delivery(text) };
        assert_eq!(
            crewlet_state::mail::post::send(&self.join("sender").await, "ada", key.as_ref(), &delivery).await,
            Ok(true)
        );
    }

    /// Waits for the outcome of a message.
    pub(super) async fn outcome(&self, id: &str) -> Outcome {
        let (fleet_store, by) = (self.join("reader").await, self.env.now() + SOON);
        loop {
            match inbox::find(&fleet_store, "ada", id).await.unwrap() {
                Found::Ended(outcome) => return *outcome,
                found => assert!(self.env.now() < by, "{id} has not ended: {found:?}"),
            }
            self.env.sleep(Duration::from_millis(10)).await;
        }
    }

    /// How many entries of journals the inbox has.
    pub(super) async fn entries(&self) -> usize {
        let store = self.join("reader").await;
        let (_, inbox) = store.buckets().iter().find(|(slot, _)| slot.name == "inbox").unwrap();
        inbox.index(&entries_of("ada", None).unwrap(), inbox.deadline()).await.unwrap().len()
    }

    /// Waits until no turn is open, and all entries are gone.
    pub(super) async fn until_journal_is_gone(&self) {
        self.within(SOON).until("the entries are gone", async || self.entries().await == 0).await;
        assert_eq!(self.join("reader").await.inbox().journal("ada").await.unwrap().record.turns, []);
    }
}

impl Holder {
    /// Waits until the seat's deliveries wait for this reason.
    pub(super) async fn waits_for(&self, fleet: &Fleet, reason: Reason) -> Wait {
        fleet.until("the seat waits", || self.waits.of("ada").is_some_and(|wait| wait.reason == reason)).await;
        self.waits.of("ada").unwrap()
    }

    /// Applies a company. That also ends a wait between attempts.
    pub(super) fn apply(&self, company: &Value) {
        self.node.runtime.publish(applied(company, ["sk-one", "sk-two"]));
    }
}

/// Whether the last message of a request is a tool's result.
pub(super) fn has_result(request: &provider::Request) -> bool {
    request.body["messages"].as_array().unwrap().last().unwrap()["role"] == "tool"
}

pub(super) fn results(outcome: &Outcome) -> Vec<(&str, CallResult)> {
    outcome.calls.iter().map(|call| (&*call.tool, call.result)).collect()
}
