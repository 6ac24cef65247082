//! The load that uses every kind of record, and lets the buckets fill and empty. A fleet must raise no alarm for it.
//!
//! It has its own seats and provider, so the accounts of the messages stay exact. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::slot::{FOLLOWS, LEDGER_RETENTION, REBASES, SANDBOX_RUNS};
use crewlet::client::Client;
use engine::tasks;
use futures_util::future::{join_all, try_join_all};
use nodeproto::api::messages::Message;
use serde_json::{Value, json};
use testbed::provider::{Count, Model, Reply, Request};

use super::leaders::{ask, connect};
use super::trial::Trial;
use crate::nodes::account::Check;
use crate::nodes::load::secret;

const RATED: &str = "busy-rated";
const BACKLOG: &str = "busy-backlog";
const DESK: &str = "busy-desk";
pub(super) const SEATS: [&str; 3] = [RATED, BACKLOG, DESK];

/// A crash between the two counters of a budget leaves a busy answer in only one. Each has one token, and this is less than
/// any other answer.
pub(super) const TOKENS_IN_DOUBT: u64 = 50;

const WEBHOOK_TOKEN: &str = "the token of the busy webhook";
const BACKLOG_MESSAGES: usize = 20;
/// How long one request to a broker may take.
const BROKER_TIMEOUT: Duration = Duration::from_secs(5);
/// In a run of this length without faults, each activity has its turn.
const ALL_DONE_WITHIN: Duration = Duration::from_secs(120);

/// What the load does again and again. Tools, locks and charges are part of the other load, and the schedule runs by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Rate,
    Backlog,
    Ask,
    Conversation,
    Webhook,
    Cooldown,
    Secret,
    Backup,
    Retention,
    OtherRecords,
}

/// Each activity, with its shortest and its longest pause in seconds. The bucket `rate` is empty after three.
const ACTIVITIES: [(Activity, u64, u64); 10] = [
    (Activity::Rate, 4, 5),
    (Activity::Backlog, 20, 40),
    (Activity::Ask, 10, 20),
    (Activity::Conversation, 10, 20),
    (Activity::Webhook, 10, 20),
    (Activity::Cooldown, 30, 60),
    (Activity::Secret, 20, 40),
    (Activity::Backup, 40, 70),
    (Activity::Retention, 30, 60),
    (Activity::OtherRecords, 20, 40),
];

/// The model of the busy seats.
pub(super) struct BusyModel;

impl Model for BusyModel {
    fn reply(&self, request: &Request, count: &Count) -> (Reply, u64) {
        let reply = if request.last().ends_with("ask a colleague") {
            Reply::Calls("ask_seat", json!({"seat": BACKLOG, "message": "How many?"}))
        } else if request.last().ends_with("meet a limit") && count.limited <= count.answers / 50 {
            Reply::Limited("1")
        } else {
            Reply::Says("noted".to_owned())
        };
        (reply, 1)
    }
}

/// Adds the busy seats to a company.
pub(super) fn add_seats(company: &mut Value, provider_url: &str) {
    for role in company["roles"].as_object_mut().into_iter().flat_map(|roles| roles.values_mut()) {
        role["provider"] = "main".into();
    }
    company["providers"]["busy"] = json!({"base_url": provider_url, "model": "busy", "api_keys": ["first", "second"]});
    for seat in SEATS {
        company["roles"][seat] = json!({"provider": "busy"});
    }
    company["roles"][RATED]["rate"] = json!({"second": 5});
    company["roles"][DESK]["asks"] = json!([BACKLOG]);
    company["roles"][DESK]["schedules"] = json!({"minute": {"cron": "* * * * *", "message": "a minute has passed"}});
    company["integrations"] = json!({"busy": {"seat": DESK, "scheme": "gitlab", "signing_secret": WEBHOOK_TOKEN}});
}

/// How often each activity succeeded. In a long run without faults, each must have.
pub(super) fn check(done: &BTreeMap<Activity, usize>, healthy_for: Option<Duration>) -> Check {
    let is_due = healthy_for.is_some_and(|time| time >= ALL_DONE_WITHIN);
    let missing = ACTIVITIES.iter().filter(|(activity, ..)| is_due && !done.contains_key(activity));
    let cases = missing.map(|(activity, ..)| format!("the activity {activity:?} never succeeded")).collect();
    let detail = format!("{} of {} activities succeeded: {done:?}", done.len(), ACTIVITIES.len());
    Check::of("busy", done.values().sum(), cases, detail)
}

impl Trial<'_> {
    /// Runs for ever. A fault can end an activity halfway.
    pub(super) async fn keep_busy(&self) {
        let env = &self.chaos.run.env;
        let repeat = async |(activity, least, most): (Activity, u64, u64)| {
            loop {
                env.sleep(Duration::from_secs(least) + env.jitter(Duration::from_secs(most - least))).await;
                let _sending = self.sending.read().await;
                match Box::pin(self.act(activity, env.below(self.api.nodes.len() as u64) as usize)).await {
                    Ok(()) => *self.receipts.lock().activities.entry(activity).or_default() += 1,
                    Err(why) => tracing::debug!(what = ?activity, why, "step_repeated"),
                }
            }
        };
        join_all(ACTIVITIES.map(repeat)).await;
    }

    async fn act(&self, activity: Activity, place: usize) -> Result<(), String> {
        let node = &self.api.patient(place);
        let id = secret();
        match activity {
            Activity::Rate => send(node, RATED, "hello", None).await?,
            Activity::Backlog => self.work_off_a_backlog(node).await?,
            Activity::Ask => send(node, DESK, "ask a colleague", None).await?,
            Activity::Conversation => {
                send(node, DESK, "remember me", Some(&id)).await?;
                self.chaos.run.env.sleep(Duration::from_secs(2)).await;
                node.route(&format!("DELETE /conversations/{id}?all=true"), &[], &Value::Null).await?;
            }
            Activity::Webhook => {
                let headers = [("x-gitlab-token", WEBHOOK_TOKEN), ("x-gitlab-event", "Push Hook"), ("webhook-id", &id)];
                node.route("POST /webhooks/busy", &headers, &json!({"id": id})).await?;
            }
            Activity::Cooldown => send(node, DESK, "meet a limit", None).await?,
            Activity::Secret => {
                node.route("PUT /secrets/BUSY", &[], &json!(id)).await?;
                node.route("DELETE /secrets/BUSY", &[], &Value::Null).await?;
            }
            Activity::Backup => {
                let dir = self.dir.join(format!("backup-{id}"));
                self.crewlet(place, &["backup", &dir.to_string_lossy()]).await?;
                tasks::blocking(move || std::fs::remove_dir_all(dir)).await.map_err(|error| error.to_string())?;
            }
            Activity::Retention => {
                for retention in [LEDGER_RETENTION.start(), LEDGER_RETENTION.end()] {
                    let body = json!({"retention_seconds": retention.as_secs(), "force": true});
                    node.route("PUT /store/retention", &[], &body).await?;
                }
            }
            Activity::OtherRecords => self.use_other_buckets(place, &id).await.map_err(|error| error.to_string())?,
        }
        Ok(())
    }

    async fn work_off_a_backlog(&self, node: &Client) -> Result<(), String> {
        let filled = async {
            node.route(&format!("POST /seats/{BACKLOG}/pause"), &[], &json!({"why": "to fill its inbox"})).await?;
            try_join_all((0..BACKLOG_MESSAGES).map(|_| send(node, BACKLOG, "one of many", None))).await
        };
        let filled = filled.await;
        // This also ends a pause that an earlier, interrupted attempt has left.
        node.route(&format!("POST /seats/{BACKLOG}/resume"), &[], &Value::Null).await?;
        filled.map(drop)
    }

    /// Fills and empties the buckets that only programs on the library use.
    async fn use_other_buckets(&self, place: usize, id: &str) -> Result<(), super::leaders::Failed> {
        let access = self.cluster.broker_access(place % self.cluster.member_count(), "crewlet");
        let user = Box::pin(connect(access, BROKER_TIMEOUT)).await?;
        for slot in [&FOLLOWS, &REBASES, &SANDBOX_RUNS] {
            let subject = format!("$KV.crewlet_{}.{id}", slot.name);
            let stored = ask(&user, &subject, &json!({})).await?;
            let purge = format!("$JS.API.STREAM.PURGE.KV_crewlet_{}", slot.name);
            let purged = ask(&user, &purge, &json!({"filter": subject})).await?;
            if purged["purged"] != 1 {
                return Err(format!("{subject}: {stored}, {purged}").into());
            }
        }
        Ok(())
    }
}

async fn send(node: &Client, seat: &str, text: &str, conversation: Option<&str>) -> Result<(), String> {
    let conversation = conversation.map(|key| key.parse().expect("it is a key"));
    node.send(seat, &Message { text: text.to_owned(), id: Some(secret()), conversation }).await?;
    Ok(())
}
