//! The tools that a model may call in one turn. Uses [`crate::mcp`]. Tests: `turn/tests/tools`.

mod names;
mod schema;

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::record::status::cut;
use crewlet_state::applied::Applied;
use crewlet_state::mail::channels;
use serde_json::{Map, Value, json};

pub(super) use crate::mcp::{Called, Meta, Missing};
use crate::mcp::{Servers, Serving, Target};

/// The most tools that OpenAI accepts in a request. Other providers take more.
const OFFERED_MAX: usize = 128;

/// The tools that a model may call. They stay the same for the whole turn.
pub(super) struct Toolbox {
    servers: Servers,
    /// By the name that the model uses.
    named: BTreeMap<String, CallableTool>,
    /// The tools, as a request lists them.
    pub(super) offered: Vec<Value>,
    /// What their servers say about them, to follow the instructions of the seat.
    pub(super) advice: String,
    /// What [`Toolbox::shorten`] has taken from `offered`.
    withheld: Vec<Value>,
    /// The tools above [`OFFERED_MAX`], as `SERVER/TOOL`.
    above_limit: Vec<String>,
    /// The servers that the seat should have, and that do not run.
    pub(super) missing: Vec<Missing>,
}

struct CallableTool {
    target: Target,
    is_repeatable: bool,
}

/// A call that can be sent.
#[derive(Clone, Debug)]
pub(super) struct PreparedCall {
    target: Target,
    arguments: Map<String, Value>,
    /// The tool declares itself read-only or idempotent.
    pub(super) is_repeatable: bool,
}

impl Toolbox {
    /// The tools that a seat has now, as its role chooses them.
    pub(super) async fn of(servers: &Servers, applied: &Applied, seat: &str) -> Toolbox {
        let company = &applied.company;
        let role = company.roles.get(seat);
        let is_own = |name: &str| role.is_some_and(|role| role.mcp_servers.contains_key(name));
        let all = company.mcp_servers.iter().filter(|(name, server)| server.shared || is_own(name));
        let all: Vec<&str> = all.map(|(name, _)| name.as_str()).collect();
        let choice = ToolChoice(role.and_then(|role| role.tools.as_deref()));
        let chosen: Vec<&str> = all.iter().copied().filter(|server| choice.uses(server)).collect();

        // The node's own tool comes first, so that the limit never leaves it out.
        let mut offered = Vec::from_iter(channels::tool::offered(company, seat));
        let mut named = BTreeMap::new();
        let mut missing = Vec::new();
        let mut above_limit = Vec::new();
        let mut unknown = Vec::new();
        let mut advice = String::new();
        for serving in servers.serving(applied, seat, &chosen).await {
            let Serving { server, row, tools, instructions } = match serving {
                Ok(serving) => serving,
                Err(server) => {
                    missing.push(server);
                    continue;
                }
            };
            if let Some(text) = instructions.filter(|text| !text.is_empty()) {
                advice += &format!("\n\nThe server {server} says about its tools:\n{text}");
            }
            let timeout = Duration::from_secs(company.mcp_servers[&server].timeout_seconds);
            let listed: Vec<&str> = tools.iter().map(|tool| &*tool.name).collect();
            unknown.extend(
                choice.of(&server).filter(|tool| !listed.contains(tool)).map(|tool| format!("{server}/{tool}")),
            );
            for (tool, name) in tools.iter().zip(names::of(&server, &listed, &all)) {
                if !choice.has(&server, &tool.name) || named.contains_key(&name) {
                    continue;
                }
                if offered.len() >= OFFERED_MAX {
                    above_limit.push(format!("{server}/{}", tool.name));
                }
                let description = tool.description.as_deref().unwrap_or_default();
                let parameters = schema::accepted(&tool.input_schema);
                let function = json!({"name": name, "description": description, "parameters": parameters});
                offered.push(json!({"type": "function", "function": function}));
                let hints = tool.annotations.iter().flat_map(|hints| [hints.read_only_hint, hints.idempotent_hint]);
                let is_repeatable = hints.flatten().any(|hint| hint);
                let target = Target { row: row.clone(), tool: tool.name.to_string(), within: timeout };
                named.insert(name, CallableTool { target, is_repeatable });
            }
        }
        if servers.is_news(seat, unknown.clone()) && !unknown.is_empty() {
            tracing::warn!(seat, tools = unknown.join(", "), "chosen_tools_unknown");
        }
        Toolbox { servers: servers.clone(), named, offered, advice, withheld: Vec::new(), above_limit, missing }
    }

    /// Offers only the first [`OFFERED_MAX`] tools, and returns whether there were more. The others stay callable: an earlier
    /// round may have offered them.
    pub(super) fn shorten(&mut self) -> bool {
        let had_more = self.can_shorten();
        if had_more {
            self.withheld = self.offered.split_off(OFFERED_MAX);
        }
        had_more
    }

    pub(super) fn can_shorten(&self) -> bool {
        self.offered.len() > OFFERED_MAX
    }

    /// Offers all tools again.
    pub(super) fn restore(&mut self) {
        self.offered.append(&mut self.withheld);
    }

    /// Names the tools that [`Toolbox::shorten`] leaves out.
    pub(super) fn warn_of_limit(&self, seat: &str) {
        tracing::warn!(seat, limit = OFFERED_MAX, tools = self.above_limit.join(", "), "tools_above_limit");
    }

    /// Checks a call of the model, and sends nothing. The error is the text that the model reads.
    pub(super) fn prepare(&self, name: &str, arguments: &str) -> Result<PreparedCall, String> {
        let Some(CallableTool { target, is_repeatable }) = self.named.get(name) else {
            return Err(format!("there is no tool {}", cut(name, 200)));
        };
        // Some models send an empty text for a call without arguments.
        let arguments = if arguments.trim().is_empty() { Ok(Map::new()) } else { serde_json::from_str(arguments) };
        let arguments = arguments.map_err(|_| target.error("the arguments are no JSON object"))?;
        Ok(PreparedCall { target: target.clone(), arguments, is_repeatable: *is_repeatable })
    }

    /// Sends a call once. A timeout cancels it, and so does dropping the future.
    pub(super) async fn call(&self, prepared: PreparedCall, meta: Meta<'_>) -> Called {
        self.servers.call(&prepared.target, prepared.arguments, meta).await
    }
}

/// A role's `tools`: entries `SERVER` and `SERVER/TOOL`. `None` chooses all.
#[derive(Clone, Copy)]
struct ToolChoice<'a>(Option<&'a [String]>);

impl<'a> ToolChoice<'a> {
    /// The single tools of a server that it names.
    fn of(self, server: &str) -> impl Iterator<Item = &'a str> {
        self.0.into_iter().flatten().filter_map(move |entry| entry.strip_prefix(server)?.strip_prefix('/'))
    }

    fn has_all(self, server: &str) -> bool {
        self.0.is_none_or(|entries| entries.iter().any(|entry| entry == server))
    }

    fn uses(self, server: &str) -> bool {
        self.has_all(server) || self.of(server).next().is_some()
    }

    fn has(self, server: &str, tool: &str) -> bool {
        self.has_all(server) || self.of(server).any(|chosen| chosen == tool)
    }
}
