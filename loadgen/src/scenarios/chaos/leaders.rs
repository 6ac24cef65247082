//! Makes one member the leader of chosen buckets and of nothing else, so that a fault leaves the rest of a turn working.
//!
//! It logs in with the passwords in a broker's own file. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::time::Duration;

use async_nats::Client;
use coordproto::slot::SLOTS;
use engine::broker::Access;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::trial::Trial;

/// How long the leaders may take to move. Another fault of the episode may prevent it.
const MOVE_WITHIN: Duration = Duration::from_secs(5);
const ASK_WITHIN: Duration = Duration::from_millis(500);
/// On an idle machine, they are together shorter than an election.
const WRITE_ATTEMPTS: usize = 4;
/// The time for the requests that a move has swallowed. They would hold their turns back during the fault.
const CALM: Duration = Duration::from_secs(6);

pub(super) type Failed = Box<dyn std::error::Error + Send + Sync>;

impl Trial<'_> {
    pub(super) async fn make_leader(&self, place: usize, buckets: &[&str]) {
        let env = &self.chaos.run.env;
        let by = env.now() + MOVE_WITHIN;
        while let Err(error) = self.move_leaders(place, buckets).await {
            if env.now() >= by {
                return tracing::warn!(%error, "leaders_not_moved");
            }
            env.sleep(ASK_WITHIN / 2).await;
        }
        env.sleep(CALM).await;
    }

    /// Succeeds if a quorum of each bucket acknowledges a purge of nothing.
    pub(super) async fn write_to_all(&self, place: usize, within: Duration) -> Result<(), Failed> {
        let user = Box::pin(connect(self.cluster.broker_access(place, "crewlet"), within)).await?;
        let written = SLOTS.map(async |slot| {
            let subject = format!("$JS.API.STREAM.PURGE.KV_crewlet_{}", slot.name);
            let nothing = json!({"filter": format!("$KV.crewlet_{}.loadgen-progress", slot.name)});
            for _ in 0..WRITE_ATTEMPTS {
                if matches!(ask(&user, &subject, &nothing).await, Ok(reply) if reply["success"] == true) {
                    return Ok(());
                }
            }
            Err(format!("the bucket {} took no write", slot.name).into())
        });
        try_join_all(written).await.map(drop)
    }

    /// Asks each leader in a wrong place to step down. Succeeds if there was none.
    async fn move_leaders(&self, place: usize, buckets: &[&str]) -> Result<(), Failed> {
        let [chosen, other] = [place, (place + 1) % self.cluster.member_count()].map(|place| self.cluster.name(place));
        let login = |user| {
            Box::pin(connect(self.cluster.broker_access((place + 1) % self.cluster.member_count(), user), ASK_WITHIN))
        };
        let user = login("crewlet").await?;
        let system = login("system").await?;
        let to = |member: &str| json!({"placement": {"preferred": member}});
        let meta = ask(&system, "$SYS.REQ.SERVER.PING.JSZ", &json!({"leader_only": true})).await?;
        if meta["server"]["name"] == *chosen {
            ask(&system, "$JS.API.META.LEADER.STEPDOWN", &to(&other)).await?;
            return Err("the cluster's leader moves".into());
        }
        let moved = SLOTS.map(async |slot| {
            let stream = format!("KV_crewlet_{}", slot.name);
            let is_chosen = buckets.contains(&slot.name);
            let info = ask(&user, &format!("$JS.API.STREAM.INFO.{stream}"), &json!({})).await?;
            let is_right = (info["cluster"]["leader"].as_str().ok_or("no leader")? == chosen) == is_chosen;
            if !is_right {
                let next = to(if is_chosen { &chosen } else { &other });
                ask(&user, &format!("$JS.API.STREAM.LEADER.STEPDOWN.{stream}"), &next).await?;
            }
            Ok::<_, Failed>(!is_right)
        });
        if try_join_all(moved).await?.contains(&true) { Err("the leaders move".into()) } else { Ok(()) }
    }
}

pub(super) async fn connect(access: std::io::Result<Access>, within: Duration) -> Result<Client, Failed> {
    let access = access?;
    let options = access.connect_options().await?.connection_timeout(within).request_timeout(Some(within));
    // A dropped client would go on reconnecting, also to a later broker with other passwords.
    Ok(options.max_reconnects(1).connect(access.urls()).await?)
}

pub(super) async fn ask(client: &Client, subject: &str, body: &Value) -> Result<Value, Failed> {
    Ok(serde_json::from_slice(&client.request(subject.to_owned(), body.to_string().into()).await?.payload)?)
}
