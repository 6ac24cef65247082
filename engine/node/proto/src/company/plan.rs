//! What a new company document changes: seats, children, budgets.
//!
//! Compares stored texts. A rotated secret behind an unchanged reference restarts children too, which only a node can know.
//! Tests: `company/tests.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use coordproto::placement::Placement;
use coordproto::tally::Ceilings;
use coordproto::window::Period;
use serde::{Deserialize, Serialize};

use super::document::{Company, McpServer, Provider, Role};

/// The percentage of the seats that a document may remove without the operator's consent.
pub const REMOVED_PERCENT_MAX: usize = 20;

/// The changes between two documents. Every list is sorted by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = FleetPlan)]
pub struct Plan {
    /// The asked node cannot read the document in force. The plan compares with an empty one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub before_unreadable: bool,
    /// Seats before the change.
    pub seats_before: usize,
    /// Handles of new seats.
    pub seats_added: Vec<String>,
    /// Handles of seats that go. A renamed seat is removed and added.
    pub seats_removed: Vec<String>,
    /// Seats whose placement changes. They move if their node does not fit any more.
    pub seats_moved: Vec<SeatMove>,
    /// Shared MCP servers whose child starts, restarts or stops on every node.
    pub children: Vec<ChildChange>,
    /// Seats whose own MCP children change when the seat is next handed over. They keep running until then.
    pub own_children_outdated: Vec<String>,
    /// Ceilings that change.
    pub budgets: Vec<BudgetChange>,
    /// Seats whose next turn has another `rate` or `budget.reserve`, other settings of conversations, other `tools`, `asks` or own MCP servers, or another `body` or `headers`, of the role or of its provider.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agents_changed: Vec<String>,
}

/// A seat with a new placement.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SeatMove {
    /// Its handle.
    pub seat: String,
    /// The nodes that could hold it.
    pub from: Placement,
    /// The nodes that may hold it now.
    pub to: Placement,
}

/// What happens to something that a document describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = ChildStep)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// It is new.
    Started,
    /// Its description changed.
    Restarted,
    /// It is gone.
    Stopped,
}

/// A change of a shared MCP server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct ChildChange {
    /// The server's name.
    pub server: String,
    /// What happens to its child.
    pub change: Change,
}

/// A changed ceiling. `None` means uncapped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BudgetChange {
    /// The seat; `None` for the company.
    pub seat: Option<String>,
    /// The period's name.
    pub period: String,
    /// Tokens before.
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub from: Option<NonZeroU64>,
    /// Tokens from now on.
    #[schema(value_type = Option<u64>, minimum = 1)]
    pub to: Option<NonZeroU64>,
}

impl Plan {
    /// The percentage of the seats that go, rounded up.
    pub fn removed_percent(&self) -> usize {
        (self.seats_removed.len() * 100).div_ceil(self.seats_before.max(1))
    }

    /// Whether the operator has to consent to the removal. It is unknown beside an unreadable document.
    pub fn needs_consent(&self) -> bool {
        self.before_unreadable || self.removed_percent() > REMOVED_PERCENT_MAX
    }

    /// Whether nothing changes that a plan names.
    pub fn is_empty(&self) -> bool {
        *self == Plan { seats_before: self.seats_before, ..Plan::default() }
    }
}

/// Compares the document in force with a new one. Without one in force, everything is new.
pub fn plan(from: Option<&Company>, to: &Company) -> Plan {
    let mut plan = Plan { children: children(from, to), ..Plan::default() };
    budgets(None, from.map(|company| &company.budget), &to.budget, &mut plan.budgets);
    let none = BTreeMap::new();
    let before = from.map_or(&none, |company| &company.roles);
    plan.seats_before = before.len();
    plan.seats_removed = before.keys().filter(|handle| !to.roles.contains_key(*handle)).cloned().collect();
    // Many seats share a server or a provider, which may be large. Each is compared once.
    let server = |company: &Company, name: &str| company.mcp_servers.get(name).map(started_from);
    let is_other = |name: &&String| from.is_some_and(|from| server(from, name) != server(to, name));
    let other_servers: BTreeSet<&String> = to.mcp_servers.keys().filter(is_other).collect();
    let mut other_additions = BTreeMap::new();
    for (handle, role) in &to.roles {
        let earlier = before.get(handle);
        budgets(Some(handle), earlier.map(|role| &role.budget), &role.budget, &mut plan.budgets);
        let Some((from, earlier)) = from.zip(earlier) else {
            plan.seats_added.push(handle.clone());
            continue;
        };
        if earlier.placement != role.placement {
            let from = earlier.placement.clone();
            let to = role.placement.clone();
            plan.seats_moved.push(SeatMove { seat: handle.clone(), from, to });
        }
        let mut kept = role.mcp_servers.keys().filter(|name| earlier.mcp_servers.contains_key(*name));
        if kept.any(|name| other_servers.contains(name) || earlier.mcp_servers[name] != role.mcp_servers[name]) {
            plan.own_children_outdated.push(handle.clone());
        }
        let (old_name, old) = from.provider(earlier).unzip();
        let (new_name, new) = to.provider(role).unzip();
        if *other_additions.entry((old_name, new_name)).or_insert_with(|| additions(old) != additions(new))
            || agent_settings(earlier) != agent_settings(role)
            || from.reserves(Some(handle)) != to.reserves(Some(handle))
            || earlier.mcp_servers.keys().ne(role.mcp_servers.keys())
        {
            plan.agents_changed.push(handle.clone());
        }
    }
    plan
}

/// What a role adds to its requests, which tools it gets, and how its turns run.
fn agent_settings(role: &Role) -> impl PartialEq {
    let requests = (&role.body, &role.headers, &role.tools, &role.asks);
    let turns = (role.wakes_per_second, role.concurrent_conversations, role.require_conversation);
    let memory = (role.remember_calls, role.remember_shared_calls);
    (requests, turns, memory)
}

/// All that a provider adds to a seat's requests.
fn additions(provider: Option<&Provider>) -> impl PartialEq {
    let added = provider.map(|provider| (&provider.body, &provider.headers));
    added.filter(|(body, headers)| !body.is_empty() || !headers.is_empty())
}

/// A new timeout restarts nothing: the next turn reads it.
fn started_from(server: &McpServer) -> McpServer {
    McpServer { timeout_seconds: 0, ..server.clone() }
}

fn children(from: Option<&Company>, to: &Company) -> Vec<ChildChange> {
    let shared = |company: Option<&Company>, name: &str| {
        company.and_then(|company| company.mcp_servers.get(name)).filter(|server| server.shared).map(started_from)
    };
    let before = from.into_iter().flat_map(|company| company.mcp_servers.keys());
    let names: BTreeSet<&String> = before.chain(to.mcp_servers.keys()).collect();
    let change = |name: &String| {
        let change = match (shared(from, name), shared(Some(to), name)) {
            (None, Some(_)) => Change::Started,
            (Some(_), None) => Change::Stopped,
            (Some(before), Some(after)) if before != after => Change::Restarted,
            _ => return None,
        };
        Some(ChildChange { server: name.clone(), change })
    };
    names.into_iter().filter_map(change).collect()
}

fn budgets(seat: Option<&String>, from: Option<&Ceilings>, to: &Ceilings, changes: &mut Vec<BudgetChange>) {
    for period in Period::ALL {
        let from = from.and_then(|ceilings| ceilings.of(period));
        let to = to.of(period);
        if from != to {
            changes.push(BudgetChange { seat: seat.cloned(), period: period.to_string(), from, to });
        }
    }
}
