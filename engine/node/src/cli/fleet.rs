//! `crewlet fleet`: one table of the nodes, and below it everything that needs attention.
//!
//! Uses `client`. Tests: `engine/node/tests/http/cli.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::env::Env;
use nodeproto::api::fleet::{Changes, FleetReport, FleetView, Inventory, Margin, NodeView, ServerState};
use nodeproto::api::seats::UnplaceableView;
use nodeproto::fault::{Fault, Kind};
use nodeproto::record::change::{self, FleetChange};
use nodeproto::wait::Group;

use super::client::{Client, CommandResult, Connection};
use super::exit::Exit;
use super::output::{Output, or_dash, print, table, time, with_times};

/// How many free seats are named, and how many that no node may hold for one reason.
const NAMED_MAX: usize = 20;

/// How many seats and nodes of one cause are named.
const WAITING_NAMED_MAX: usize = 5;

/// How far back the command looks for orderly stops. The fleet lists a node for a minute after its end, and clocks differ.
const STOPS_SINCE: Duration = Duration::from_secs(10 * 60);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    connection: Connection,
}

/// Runs the command.
pub(crate) async fn run(Args { connection }: Args) -> CommandResult<Exit> {
    let query = [("margin", true.to_string())];
    let client = Client::new(&connection)?;
    let report = client.get::<FleetReport>("/query/fleet", &query).await?;
    let has_gone_nodes = report.read.fleet.nodes.iter().any(|node| node.owner.is_none());
    let mut stopped = BTreeSet::new();
    if has_gone_nodes && connection.output == Output::Text {
        let since = [("since", (Env::system().wall() - STOPS_SINCE).to_string())];
        stopped.extend(
            client.get_unless_away("/query/changes", &since).await?.iter().flat_map(|it| stopped_nodes(&it.read)),
        );
    }
    print(connection.output, &report, |report| describe(report, &stopped));
    Ok(Exit::Done)
}

/// The nodes whose last process has stopped in order.
fn stopped_nodes(Changes { changes, .. }: &Changes) -> BTreeSet<String> {
    let mut stopped = BTreeSet::new();
    for FleetChange { node, change } in changes {
        match change.kind {
            change::Kind::NodeDrains | change::Kind::NodeLeft => drop(stopped.insert(node.clone())),
            change::Kind::NodeJoined | change::Kind::NodeLost => drop(stopped.remove(node)),
            _ => {}
        }
    }
    stopped
}

fn describe(report: &FleetReport, stopped: &BTreeSet<String>) -> String {
    let FleetReport { fleet, faults, missing_roles, silent_seconds, margin, inventory } = report;
    let heads = ["NODE", "STATE", "EPOCH", "SEATS", "TURNS", "STARTED", "ROLES", "KIND", "VERSION"];
    let nodes = fleet.nodes.iter().map(|node| {
        let roles = node.roles.as_ref().map(|roles| roles.iter().cloned().collect::<Vec<_>>().join(","));
        let [epoch, seats] = [or_dash(node.config_epoch), or_dash(node.seats)];
        [
            node.id.clone(),
            state(node, silent_seconds.as_ref().and_then(|silent| silent.get(&node.id)), stopped.contains(&node.id)),
            epoch,
            seats,
            or_dash(node.turns),
            or_dash(node.started_at.map(time)),
            or_dash(roles),
            or_dash(inventory.as_ref().and_then(|inventory| kind(inventory, &node.id))),
            or_dash(node.version.as_ref()),
        ]
    });
    let mut text = table(heads, nodes) + &describe_faults(faults);
    let is_fault = |role: &str| faults.values().flatten().any(|it| it.kind == Kind::RoleMissing && it.subject == role);
    for missing in missing_roles.iter().flatten().filter(|missing| !is_fault(&missing.role)) {
        text += &format!("Now {}.\n", missing.detail);
    }
    for node in &fleet.nodes {
        if let Some(error) = &node.config_error {
            text += &format!("{}: epoch {} failed: {error}\n", node.id, or_dash(node.config_epoch));
        }
        for server in node.mcp.iter().flatten().filter(|server| server.state == ServerState::Failed) {
            let since = time(server.since);
            let error = or_dash(server.error.as_ref());
            text += &format!("{}: the MCP server {} has failed since {since}: {error}\n", node.id, server.server);
        }
    }
    text += &seats_of_silent_nodes(fleet, silent_seconds.as_ref());
    text += &waits(&fleet.nodes);
    for full in fleet.inbox_full.iter().flatten() {
        text += &format!("Senders get 429: {full}.\n");
    }
    text += &unplaceable(fleet.unplaceable.as_deref().unwrap_or_default());
    for seat in fleet.braked.iter().flatten() {
        let until = time(seat.until);
        let ended = seat.ended.join(", ");
        text += &format!(
            "The seat {} ended {ended}, and waits until {until}. `crewlet seats retry` starts it.\n",
            seat.seat
        );
    }
    for pause in fleet.paused.iter().flatten() {
        text += &format!("{} paused the seat {} at {}: {}\n", pause.by, pause.seat, time(pause.at), pause.why);
    }
    if let Some(free) = fleet.free.as_ref().filter(|free| !free.is_empty()) {
        let more = if free.len() > NAMED_MAX { " and others" } else { "" };
        let named = free.iter().take(NAMED_MAX).map(String::as_str).collect::<Vec<_>>().join(", ");
        text += &format!("{} seats have no node yet: {named}{more}\n", free.len());
    }
    text.extend(margin.iter().map(describe_margin));
    format!("{text}The current epoch is {}.\n", or_dash(fleet.target_epoch))
}

/// One line for each silent or gone node whose leases have not ended yet.
fn seats_of_silent_nodes(fleet: &FleetView, silent_seconds: Option<&BTreeMap<String, u64>>) -> String {
    let is_silent = |id: &str| silent_seconds.is_some_and(|silent| silent.contains_key(id));
    let live = fleet.nodes.iter().filter(|node| node.owner.is_some() && !is_silent(&node.id));
    let live: BTreeSet<&str> = live.map(|node| node.id.as_str()).collect();
    let mut by_node: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for seat in fleet.seats.iter().filter(|seat| !live.contains(seat.node.as_str())) {
        by_node.entry(&seat.node).or_default().push(&seat.name);
    }
    let mut text = String::new();
    for (node, seats) in by_node {
        let count = seats.len();
        let seats = some(seats.into_iter(), count);
        let who = if count == 1 { format!("The seat {seats} waits") } else { format!("{count} seats ({seats}) wait") };
        text += &format!("{who} until the silent node {node} returns, or another node takes over.\n");
    }
    text
}

/// One line for each seat that no node may hold. Many seats with the same reason share a line.
fn unplaceable(seats: &[UnplaceableView]) -> String {
    let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    seats.iter().for_each(|seat| reasons.entry(&seat.why).or_default().push(&seat.name));
    let mut text = String::new();
    for (why, names) in reasons {
        let count = names.len();
        if count > NAMED_MAX {
            text += &format!("No node may hold {count} seats ({}): {why}\n", some(names.into_iter(), count));
        } else {
            text.extend(names.iter().map(|name| format!("No node may hold the seat {name}: {why}\n")));
        }
    }
    text
}

/// One line for each fault. Nodes with the same words share a line.
fn describe_faults(faults: &BTreeMap<String, Vec<Fault>>) -> String {
    let mut same: BTreeMap<_, Vec<(&str, &Fault)>> = BTreeMap::new();
    for (node, fault) in faults.iter().flat_map(|(node, all)| all.iter().map(move |fault| (node, fault))) {
        same.entry((&fault.kind, &fault.subject, &fault.detail)).or_default().push((node, fault));
    }
    let mut text = String::new();
    for ((kind, subject, detail), seen) in same {
        let since = or_dash(seen.iter().map(|(_, fault)| fault.since).min().map(time));
        let nodes = some(seen.iter().map(|(node, _)| *node), seen.len());
        let what = format!("{} {subject}", kind.name());
        text += &format!("{nodes}: {} since {since}: {}\n", what.trim_end(), with_times(detail));
    }
    text
}

fn describe_margin(Margin { members, may_fail, reasons }: &Margin) -> String {
    let result = match (may_fail, members) {
        (None, _) | (_, None) => "It is unknown how many more members may fail".to_owned(),
        (_, Some(1)) => "One broker has all records, and must not fail".to_owned(),
        (Some(may_fail), Some(members)) => format!("{may_fail} more of {members} members may fail"),
    };
    if reasons.is_empty() { format!("{result}.\n") } else { format!("{result}: {}.\n", reasons.join("; ")) }
}

/// One line for each cause that seats wait for, the gravest first. Nodes with the same words share a line.
fn waits(nodes: &[NodeView]) -> String {
    let mut causes: BTreeMap<_, Vec<(&str, &Group)>> = BTreeMap::new();
    for node in nodes {
        for group in node.waits.iter().flatten() {
            causes.entry((group.wait.reason, &group.wait.why)).or_default().push((&node.id, group));
        }
    }
    let mut text = String::new();
    for ((reason, why), groups) in causes {
        let count: usize = groups.iter().map(|(_, group)| group.count).sum();
        let since = or_dash(groups.iter().map(|(_, group)| group.wait.since).min().map(time));
        let seats = some(groups.iter().flat_map(|(_, group)| &group.seats).map(String::as_str), count);
        let nodes = some(groups.iter().map(|(node, _)| *node), groups.len());
        let who = if count == 1 { format!("The seat {seats} waits") } else { format!("{count} seats ({seats}) wait") };
        text += &format!("{who} on {nodes} since {since} ({}): {}\n", reason.name(), with_times(why));
    }
    text
}

/// The first few of `count` names.
fn some<'a>(names: impl Iterator<Item = &'a str>, count: usize) -> String {
    let named: Vec<&str> = names.take(WAITING_NAMED_MAX).collect();
    format!("{}{}", named.join(", "), if count > named.len() { " and others" } else { "" })
}

fn kind(Inventory { leader, nodes, .. }: &Inventory, id: &str) -> Option<String> {
    let kind = nodes.get(id)?.kind.as_ref()?;
    Some(if leader.as_deref() == Some(id) { format!("{kind}, leader") } else { kind.clone() })
}

/// What a node does, or for how many seconds it has been silent.
fn state(node: &NodeView, silent: Option<&u64>, has_stopped: bool) -> String {
    match (node.owner.is_some(), silent, node.draining, node.posture) {
        (false, ..) if has_stopped => "stopped".to_owned(),
        (false, Some(seconds), ..) => format!("gone, silent {seconds} s"),
        (false, ..) => "gone".to_owned(),
        (_, Some(seconds), ..) => format!("silent {seconds} s"),
        (.., Some(true), _) => "drains".to_owned(),
        (.., posture) => or_dash(posture),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn seats_of_a_silent_or_gone_node_are_counted_and_named() {
        let held = |name: String, node: &str| json!({"name": name, "node": node, "token": 1});
        let mut seats = Vec::from_iter((0..10).map(|number| held(format!("s{number}"), "n2")));
        seats.extend([held("ada".to_owned(), "n1"), held("bob".to_owned(), "n3")]);
        let report = json!({
            "nodes": [{"id": "n1", "owner": "n1:1"}, {"id": "n2", "owner": "n2:1"}, {"id": "n3"}],
            "seats": seats, "duties": [], "this_node": "n1", "faults": {}, "silent_seconds": {"n2": 25},
        });
        let text = describe(&serde_json::from_value(report).unwrap(), &BTreeSet::new());
        assert!(text.contains("\n10 seats (s0, s1, s2, s3, s4 and others) wait until the silent node n2 "), "{text}");
        assert!(text.contains("\nThe seat bob waits until the silent node n3 ") && !text.contains("ada"), "{text}");
    }

    #[test]
    fn many_unplaceable_seats_with_one_reason_share_a_line() {
        let seat = |number: usize, why: &str| UnplaceableView { name: format!("s{number}"), why: why.to_owned() };
        let seats: Vec<_> = (0..100).map(|number| seat(number, if number == 1 { "pinned" } else { "label" })).collect();
        let expected =
            "No node may hold 99 seats (s0, s2, s3, s4, s5 and others): label\nNo node may hold the seat s1: pinned\n";
        assert_eq!(unplaceable(&seats), expected);
    }
}
