//! Moves the leaders of all streams to the member that the workers are connected to.
//!
//! Otherwise the leaders are on random members, and one side would pay for an extra hop.
//! Used by [`super::stand`]. Tests: `benches/prove`.

use std::time::Duration;

use async_nats::Client;
use bytes::Bytes;
use engine::broker::Access;
use engine::env::Env;
use futures_util::future::join_all;
use serde_json::{Value, json};

/// The time limit for moving all leaders.
const WITHIN: Duration = Duration::from_secs(60);

/// The wait between two checks.
const AGAIN: Duration = Duration::from_millis(50);

/// The time limit of one request. During an election there may be no reply, so it is repeated.
const ANSWER: Duration = Duration::from_secs(2);

/// Moves every stream's leader to the first member, and waits for it.
pub(super) async fn gather(env: &Env, access: &Access) -> Result<(), String> {
    let options = access.connect_options().await.map_err(|error| error.to_string())?;
    let client =
        &options.connect(&access.urls()[..1]).await.map_err(|error| format!("connect to a broker: {error}"))?;
    let here = client.server_info().server_name;
    let by = env.now() + WITHIN;
    let moved = async {
        while !is_gathered(env, client, &here).await {
            env.sleep(AGAIN).await;
        }
    };
    env.within(by, moved).await.map_err(|_| format!("{here} does not lead every stream after {WITHIN:?}"))
}

/// Whether this member leads every stream. Requests a move for the others.
async fn is_gathered(env: &Env, client: &Client, here: &str) -> bool {
    let names = asked(env, client, "STREAM.NAMES", json!({})).await;
    let Some(streams) = names["streams"].as_array().filter(|streams| !streams.is_empty()) else { return false };
    let is_led_here = async |stream: &str| {
        let is_here =
            asked(env, client, &format!("STREAM.INFO.{stream}"), json!({})).await["cluster"]["leader"] == here;
        if !is_here {
            let placement = json!({"placement": {"preferred": here}});
            // Ignore the reply: the next check shows the result.
            asked(env, client, &format!("STREAM.LEADER.STEPDOWN.{stream}"), placement).await;
        }
        is_here
    };
    join_all(streams.iter().filter_map(Value::as_str).map(&is_led_here)).await.into_iter().all(|is| is)
}

/// Sends a request. Returns `Null` if there is no reply.
async fn asked(env: &Env, client: &Client, what: &str, body: Value) -> Value {
    let request = client.request(format!("$JS.API.{what}"), Bytes::from(body.to_string()));
    match env.within(env.now() + ANSWER, request).await {
        Ok(Ok(reply)) => serde_json::from_slice(&reply.payload).unwrap_or_default(),
        Ok(Err(_)) | Err(_) => Value::Null,
    }
}
