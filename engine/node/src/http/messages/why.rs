//! Why a delivery has not ended: what the store and the seat's holder say, as one reason.
//!
//! Uses [`crewlet_state::observe::waits::holder`]. Tests: in this file, and `engine/node/tests/node/run/answers.rs`.

use crewlet_state::observe::waits::holder;
use nodeproto::api::seats::{SeatPlacement, SeatState, Why};
use nodeproto::wait::{SeatWork, Wait};

use crate::control::Control;

/// The reason of a delivery that a turn works now.
pub(crate) const RUNNING: &str = "running";

/// Why the delivery `id` waits, given what [`read_seat`] returned.
pub(super) fn of_delivery(seat: &Result<Option<SeatState>, engine::Error>, id: &str) -> Why {
    match seat {
        Ok(Some(seat)) => in_seat(seat, id),
        Ok(None) => Why::new("no_seat", "the company that this node serves has no such seat"),
        Err(unknown) => Why::new("unknown", unknown.to_string()),
    }
}

/// Reads the seat's records, and asks its holder. `None` for a seat that the company does not have.
pub(in crate::http) async fn read_seat(control: &Control, seat: &str) -> Result<Option<SeatState>, engine::Error> {
    let Some(placement) = Box::pin(control.placement(seat)).await? else { return Ok(None) };
    let deps = control.deps();
    let work = match &placement.holder {
        Some(node) => holder::ask(&deps.env, deps.fleet_store.broadcast(), node, seat).await,
        None => None,
    };
    Ok(Some(SeatState { placement, work }))
}

fn in_seat(state: &SeatState, id: &str) -> Why {
    let SeatPlacement { holder, paused, braked, nodes, .. } = &state.placement;
    let node = holder.as_deref().unwrap_or_default();
    let work = state.work.as_ref();
    let wait = work.and_then(|work| {
        // While turns run, a wait of one conversation may not be this delivery's.
        let applies = |wait: &&Wait| work.running.is_empty() || !work.aside.values().any(|aside| aside == *wait);
        work.aside.get(id).or_else(|| work.wait.as_ref().filter(applies))
    });
    if work.is_some_and(|work| work.running.iter().any(|running| running == id)) {
        let before = wait.map(|wait| format!("; before that it waited: {}", wait.why));
        return Why::new(RUNNING, format!("a turn on {node} works it{}", before.unwrap_or_default()));
    }
    if let Some(pause) = paused {
        return Why {
            since: Some(pause.at),
            ..Why::new("paused", format!("{} paused the seat: {}", pause.by, pause.why))
        };
    }
    if let Some(brake) = braked {
        let ended = brake.ended.join(", ");
        let until = brake.until;
        return Why::new("braked", format!("the seat ended {ended}, and waits until {until:.0}"));
    }
    if let Some(wait) = wait {
        let mut others = work.iter().filter(|work| !work.aside.contains_key(id)).flat_map(|work| &work.aside);
        let of = others.find(|(_, aside)| *aside == wait).map_or("", |_| " (for an earlier message)");
        return Why { since: Some(wait.since), ..Why::new(wait.reason.name(), wait.why.clone() + of) };
    }
    match work {
        None if holder.is_some() => Why::new("unknown", format!("{node} holds the seat, and does not answer")),
        None if nodes.iter().any(|node| node.may_hold) => Why::new("no_holder", "no node holds the seat yet"),
        None => Why::new("no_holder", "no live node may hold the seat"),
        Some(work) if !work.running.is_empty() => {
            Why::new("behind", format!("a turn on {node} works earlier deliveries"))
        }
        Some(SeatWork { held_back: Some(why), .. }) => Why::new("held_back", format!("{node} starts no turn: {why}")),
        Some(_) => Why::new("next", format!("{node} holds the seat, and has not begun its next turn")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn reason_is_the_first_that_applies_and_a_silent_holder_is_unknown() {
        let at = "2026-01-02T03:04:05Z";
        let paused = json!({"seat": "a", "by": "ada", "why": "a test", "at": at, "turn_stopped": false});
        let braked = json!({"seat": "a", "until": at, "ended": ["n2"]});
        let wait = json!({"reason": "keys", "why": "bad key", "since": at});
        let eligible = json!([{"node": "n1", "may_hold": true, "why": ""}]);
        let cases: [(Value, &str, &str); 14] = [
            (json!({"work": {"wait": wait, "aside": {"x": wait}}}), "keys", "earlier message"),
            (json!({"work": {"running": ["other"], "aside": {"m": wait}}}), "keys", "bad key"),
            (json!({"work": {"running": ["other"], "wait": wait, "aside": {"x": wait}}}), "behind", "earlier"),
            (json!({"paused": paused, "work": {"running": ["m"]}}), "running", "n1"),
            (json!({"work": {"running": ["m"], "wait": wait}}), "running", "bad key"),
            (json!({"paused": paused, "work": {"wait": wait}}), "paused", "a test"),
            (json!({"braked": braked, "work": {}}), "braked", "n2"),
            (json!({}), "unknown", "does not answer"),
            (json!({"holder": null, "nodes": eligible}), "no_holder", "yet"),
            (json!({"holder": null}), "no_holder", "no live node"),
            (json!({"work": {"running": ["other"], "wait": wait}}), "keys", "bad key"),
            (json!({"work": {"running": ["other"], "held_back": "full"}}), "behind", "earlier"),
            (json!({"work": {"held_back": "full"}}), "held_back", "full"),
            (json!({"work": {}}), "next", "n1"),
        ];
        for (fields, reason, text) in cases {
            let mut seat = json!({"seat": "a", "holder": "n1", "nodes": []});
            seat.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            let why = in_seat(&serde_json::from_value(seat).unwrap(), "m");
            assert!(why.reason == reason && why.why.contains(text), "{fields}: {why:?}");
        }
    }
}
