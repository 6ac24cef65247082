//! The provider and the tool. A message's text is its id in angle brackets, and the id's first letter says what its turn does.
//!
//! `t` calls the tool, `a` asks the next seat to call it, and `p` only replies. The id `a7-c2` is in the conversation `c2`.
//! Uses `checks`. Tests: `batch`.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use reqwest::{Request, Response};
use serde_json::{Value, json};

use super::SECOND;
use super::process::Process;
use super::world::World;

/// The tokens of each answer. An estimate is always more.
pub(super) const ROUND: u64 = 7;

/// The faults of the provider and the tool.
#[derive(Default)]
pub(super) struct Outside {
    pub(super) provider_down_until: Cell<Duration>,
    /// How long each answer takes, in place of a drawn time.
    pub(super) answer_time: Cell<Option<Duration>>,
    /// The next tool call ends its process. With `true`, the tool has got the call.
    pub(super) call_kills: Cell<Option<bool>>,
}

/// The ids of the messages in a text.
pub(super) fn ids(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.strip_prefix('<')?.strip_suffix('>'))
}

pub(super) fn conversation(id: &str) -> Option<&str> {
    Some(id.split_once('-')?.1)
}

/// As [`ids`], with those in quotes.
fn markers(text: &str) -> impl Iterator<Item = &str> {
    text.split('<').skip(1).filter_map(|rest| Some(rest.split_once('>')?.0))
}

/// Answers a request of the running process, after a drawn time.
pub(crate) async fn answer(request: Request) -> Response {
    let body = request.body().and_then(|body| serde_json::from_slice(body.as_bytes()?).ok()).unwrap_or(Value::Null);
    let seat = body["messages"][0]["content"].as_str().and_then(|text| text.strip_suffix('.')?.rsplit(' ').next());
    let served = World::running().map(|(world, process)| {
        let takes = world.up_to(if world.below(20) == 0 { SECOND * 8 } else { SECOND });
        let reply = seat.map_or_else(|| tool(&world, &process, &body), |seat| provider(&world, &process, seat, &body));
        (process.env.clone(), world.outside.answer_time.get().unwrap_or(takes), reply)
    });
    let Some((env, takes, (status, reply))) = served else { return std::future::pending().await };
    env.sleep(takes).await;
    if let (Some((world, process)), Some(seat), 200) = (World::running(), seat, status) {
        world.note(format_args!("{} < answer for {seat}", process.name));
        world.checks().billed(&process, seat, ROUND);
    }
    let response = axum::http::Response::builder().status(status).header("content-type", "application/json");
    response.body(reply.to_string()).unwrap().into()
}

fn provider(world: &World, process: &Process, seat: &str, request: &Value) -> (u16, Value) {
    let last = request["messages"].as_array().unwrap().last().unwrap();
    let ids = Vec::from_iter(ids(last["content"].as_str().unwrap()));
    world.note(format_args!("{} > provider for {seat}, after the {} {ids:?}", process.name, last["role"]));
    let whole = request["messages"].to_string();
    let keys = BTreeSet::from_iter(markers(&whole).map(conversation));
    world.checks().expect(keys.len() <= 1, format_args!("mixed: a request of {seat} has {keys:?}"));
    let about = Vec::from_iter(markers(last["content"].as_str().unwrap()));
    if last["role"] == "user" && last["content"] != "Reply with OK." {
        world.checks().turn_began(process, seat);
        world.checks().in_order(seat, &ids);
    }
    if world.now() < world.outside.provider_down_until.get() {
        return (503, json!({"error": {"message": "overloaded"}}));
    }
    let next = format!("s{}", (seat[1..].parse::<usize>().unwrap() + 1) % world.plan.seats);
    let call = |id: &str| {
        let (name, arguments) = match &id[..1] {
            "t" => ("shop__order", json!({"id": id})),
            "a" => ("ask_seat", json!({"seat": next, "message": format!("Please:\n<t{id}>\nThanks")})),
            _ => return None,
        };
        Some(json!({"id": id, "type": "function", "function": {"name": name, "arguments": arguments.to_string()}}))
    };
    let calls: Vec<_> = ids.into_iter().filter_map(call).collect();
    let choice = match calls.is_empty() {
        true => json!({"finish_reason": "stop", "message": {"role": "assistant", "content": format!("{about:?}")}}),
        false => json!({"finish_reason": "tool_calls", "message": {"role": "assistant", "tool_calls": calls}}),
    };
    (200, json!({"choices": [choice], "usage": {"total_tokens": ROUND}}))
}

fn tool(world: &World, process: &Process, request: &Value) -> (u16, Value) {
    let result = match request["method"].as_str() {
        Some("initialize") => {
            let (version, about) = (&request["params"]["protocolVersion"], json!({"name": "shop", "version": "1"}));
            json!({"protocolVersion": version, "capabilities": {"tools": {}}, "serverInfo": about})
        }
        Some("tools/list") => json!({"tools": [{"name": "order", "inputSchema": {"type": "object"}}]}),
        Some("tools/call") => {
            let (id, kills) = (request["params"]["arguments"]["id"].as_str().unwrap(), world.outside.call_kills.take());
            if kills != Some(false) {
                world.note(format_args!("{} > tool for {id}", process.name));
                world.checks().call_began(id);
                let key = request["params"]["_meta"]["crewlet/conversation"].as_str();
                world.checks().expect(key == conversation(id), format_args!("mixed: the call for {id} has {key:?}"));
            }
            if kills.is_some() {
                world.note(format_args!("fault: Kill at a tool call"));
                process.link.end();
            }
            json!({"content": [{"type": "text", "text": "Ordered."}]})
        }
        Some(_) => return (202, Value::Null),
        None => return (405, Value::Null),
    };
    (200, json!({"jsonrpc": "2.0", "id": request["id"], "result": result}))
}
