//! The typed company document.
//!
//! `company/fields.rs` has the rules of each field. Tests: `company/tests.rs`.

use std::collections::BTreeMap;

use coordproto::placement::Placement;
use coordproto::tally::Ceilings;
use coordproto::window::{Period, Zone};
use jiff::Timestamp;
use serde::de::{Deserializer, Error as _};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::ignore::IgnoreRule;
use super::problem::Problem;
use super::template::Template;

/// A company. Its references are verbatim.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Company {
    /// Its name.
    #[serde(default)]
    pub name: String,
    /// The clock of budgets and schedules.
    #[serde(default = "utc", deserialize_with = "zone")]
    pub time_zone: Zone,
    /// Where third parties reach `/webhooks`.
    pub public_url: Option<String>,
    /// Ceilings of the whole company.
    #[serde(default, deserialize_with = "ceilings")]
    pub budget: Ceilings,
    /// The providers, by name.
    #[serde(default)]
    pub providers: BTreeMap<String, Provider>,
    /// The MCP servers, by name.
    #[serde(default)]
    pub mcp_servers: BTreeMap<String, McpServer>,
    /// The senders of webhooks, by name.
    #[serde(default)]
    pub integrations: BTreeMap<String, Integration>,
    /// The seats, by handle.
    #[serde(default)]
    pub roles: BTreeMap<String, Role>,
    /// What seats share, by name.
    #[serde(default)]
    pub(super) templates: BTreeMap<String, SeatTemplate>,
    /// The company's `budget.reserve`.
    #[serde(skip)]
    pub(super) reserve: bool,
    #[serde(skip)]
    pub(super) references: BTreeMap<String, Vec<String>>,
    #[serde(skip)]
    pub(super) warnings: Vec<Problem>,
}

/// A chat-completions provider.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Provider {
    /// The URL before `/chat/completions`.
    #[serde(default)]
    pub base_url: Template,
    /// The model's name at the provider.
    #[serde(default)]
    pub model: Template,
    /// The credentials.
    #[serde(default)]
    pub api_keys: Vec<Template>,
    /// The longest wait for one reply.
    #[serde(default = "timeout_seconds")]
    pub timeout_seconds: u64,
    /// Fields that are merged into each request. `null` removes one.
    #[serde(default)]
    pub body: Map<String, Value>,
    /// Headers of each request.
    #[serde(default)]
    pub headers: BTreeMap<String, Template>,
    /// The header that takes the bare key. Without it, `Authorization` takes the key as a bearer token.
    pub api_key_header: Option<String>,
}

/// An MCP server: how to start one child, or where to reach it.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct McpServer {
    /// The program. Empty for a server with a `url`.
    #[serde(default)]
    pub command: Template,
    /// Its arguments.
    #[serde(default)]
    pub args: Vec<Template>,
    /// Its environment variables.
    #[serde(default)]
    pub env: BTreeMap<String, Template>,
    /// Whether all seats of a node share one child.
    #[serde(default = "yes")]
    pub shared: bool,
    /// Where it speaks Streamable HTTP.
    pub url: Option<Template>,
    /// Headers of each request to `url`.
    #[serde(default)]
    pub headers: BTreeMap<String, Template>,
    /// The longest wait for one call.
    #[serde(default = "timeout_seconds")]
    pub timeout_seconds: u64,
}

/// A sender of webhooks.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Integration {
    /// The seat that receives its deliveries.
    #[serde(default)]
    pub seat: String,
    /// The key of the HMAC signature.
    #[serde(default)]
    pub signing_secret: Template,
    /// The key before a rotation.
    pub previous_signing_secret: Option<PreviousSecret>,
    /// Where the sender takes registrations.
    pub register: Option<Register>,
    /// How the sender signs.
    #[serde(default)]
    pub scheme: Scheme,
    /// The events that start a turn. `None` stands for all.
    pub events: Option<Vec<String>>,
    /// The rules for webhooks that start no turn.
    #[serde(default, deserialize_with = "ignore_rules")]
    pub(super) ignore: Option<Vec<IgnoreRule>>,
    /// Whether a webhook that reports the agent's own post starts a turn.
    #[serde(default)]
    pub own_posts: bool,
    /// Whether the seat gets only mentions in Slack channels, and replies in the threads that it follows.
    #[serde(default)]
    pub follow_threads: bool,
    /// Where a webhook names its conversation. `None` stands for the default of its scheme.
    #[serde(default, deserialize_with = "key_source")]
    pub conversation: Option<KeySource>,
}

/// How a sender signs its webhooks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scheme {
    /// As GitHub does.
    #[default]
    Github,
    /// As Jira Cloud does.
    Jira,
    /// As GitLab does.
    Gitlab,
    /// As Shopify does.
    Shopify,
    /// As Stripe does.
    Stripe,
    /// As Slack does.
    Slack,
    /// As the specification Standard Webhooks says.
    StandardWebhooks,
}

/// Where a webhook names its conversation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// Nowhere: all webhooks enter the seat's shared history.
    Shared,
    /// The channel and the thread of a Slack event.
    SlackThread,
    /// The repository and the number of an issue, a pull request or a discussion.
    GithubIssue,
    /// The values at these JSON pointers.
    Pointers(Vec<String>),
}

impl KeySource {
    pub(super) fn read(text: &str) -> Option<KeySource> {
        let is_pointer = |part: &str| part.len() > 1 && part.starts_with('/');
        match text {
            "shared" => Some(KeySource::Shared),
            "slack_thread" => Some(KeySource::SlackThread),
            "github_issue" => Some(KeySource::GithubIssue),
            _ => text
                .split(' ')
                .all(is_pointer)
                .then(|| KeySource::Pointers(text.split(' ').map(str::to_owned).collect())),
        }
    }
}

/// A signing key that is accepted for some time after its rotation.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct PreviousSecret {
    /// The key.
    #[serde(default)]
    pub secret: Template,
    /// When it stops being accepted.
    #[serde(default)]
    pub until: Timestamp,
}

/// The registration of a webhook at its sender.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Register {
    /// Where to register.
    #[serde(default)]
    pub url: Template,
    /// Headers of the request.
    #[serde(default)]
    pub headers: BTreeMap<String, Template>,
    /// Further fields of the hook.
    #[serde(default)]
    pub body: Map<String, Value>,
}

/// The instructions and defaults that several seats share.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub(super) struct SeatTemplate {
    instructions: Option<String>,
    pub(super) provider: Option<String>,
    #[serde(default = "max_rounds")]
    max_rounds: u64,
    #[serde(default, deserialize_with = "ceilings")]
    pub(super) budget: Ceilings,
    /// Its `budget.reserve`.
    #[serde(skip)]
    reserve: bool,
}

/// A seat.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Role {
    /// The name of the template whose instructions and defaults it gets.
    pub template: Option<String>,
    /// What people call it.
    pub title: Option<String>,
    /// What the agent is to do. [`Company::instructions`] also has those of its template.
    pub instructions: Option<String>,
    /// The provider's name; [`Company::provider`] knows the default.
    pub provider: Option<String>,
    /// Calls of the provider in one turn.
    #[serde(default = "max_rounds")]
    pub max_rounds: u64,
    /// Ceilings of this seat.
    #[serde(default, deserialize_with = "ceilings")]
    pub budget: Ceilings,
    /// Its `budget.reserve`. [`Company::reserves`] also knows that of the company.
    #[serde(skip)]
    pub(super) reserve: bool,
    /// The nodes that may hold it.
    #[serde(default)]
    pub placement: Placement,
    /// Messages at fixed times, by name.
    #[serde(default)]
    pub schedules: BTreeMap<String, Schedule>,
    /// The servers of which it gets a child of its own.
    #[serde(default)]
    pub mcp_servers: BTreeMap<String, OwnServer>,
    /// Fields that are merged into each request, after those of the provider. `null` removes one.
    #[serde(default)]
    pub body: Map<String, Value>,
    /// Headers over those of the provider.
    #[serde(default)]
    pub headers: BTreeMap<String, Template>,
    /// Its tools, each as `SERVER` or `SERVER/TOOL`. `None` stands for all.
    pub tools: Option<Vec<String>>,
    /// The seats that it may ask.
    #[serde(default)]
    pub asks: Vec<String>,
    /// The most turns in each second. `None` means uncapped.
    #[serde(default, rename = "rate", deserialize_with = "per_second")]
    pub wakes_per_second: Option<u32>,
    /// How many of its conversations run a turn at once. `None` stands for one.
    pub concurrent_conversations: Option<usize>,
    /// Whether a message needs a conversation key.
    #[serde(default)]
    pub require_conversation: bool,
    /// Whether the shared history keeps tool calls too.
    #[serde(default)]
    pub remember_shared_calls: bool,
    /// Whether any history keeps tool calls. `None` stands for true.
    pub remember_calls: Option<bool>,
}

/// A message at fixed times.
#[derive(Clone, Debug, PartialEq, Deserialize)]
pub struct Schedule {
    /// The pattern; `cron.rs` reads it.
    #[serde(default)]
    pub cron: String,
    /// The delivery's text.
    #[serde(default)]
    pub message: String,
}

/// A seat's own child of an MCP server.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub struct OwnServer {
    /// Environment variables over those of the server.
    #[serde(default)]
    pub env: BTreeMap<String, Template>,
    /// Headers over those of the server.
    #[serde(default)]
    pub headers: BTreeMap<String, Template>,
}

impl Role {
    /// Takes the defaults of its template for the fields that it has not `written` itself.
    fn inherit(&mut self, template: &SeatTemplate, written: &Value) {
        if self.provider.is_none() {
            self.provider.clone_from(&template.provider);
        }
        if written.get("max_rounds").is_none() {
            self.max_rounds = template.max_rounds;
        }
        if written.get("budget").is_none() {
            self.budget = template.budget;
            self.reserve = template.reserve;
        }
    }
}

impl Company {
    /// Decodes the parts of a document that keep the rules of their fields.
    pub(super) fn typed(sound: &Value) -> Result<Company, serde_json::Error> {
        let mut company = Company::deserialize(sound)?;
        company.reserve = has_reserve(sound);
        for (name, template) in &mut company.templates {
            template.reserve = has_reserve(&sound["templates"][name]);
        }
        for (handle, role) in &mut company.roles {
            let written = &sound["roles"][handle];
            role.reserve = has_reserve(written);
            if let Some(template) = role.template.as_ref().and_then(|name| company.templates.get(name)) {
                role.inherit(template, written);
            }
        }
        Ok(company)
    }

    pub(super) fn template(&self, role: &Role) -> Option<&SeatTemplate> {
        self.templates.get(role.template.as_ref()?)
    }

    /// What a seat's agent is to do: the instructions of its template, and then its own.
    pub fn instructions(&self, handle: &str) -> impl Iterator<Item = &str> {
        let role = self.roles.get(handle);
        let shared = role.and_then(|role| self.template(role)?.instructions.as_deref());
        let own = role.and_then(|role| role.instructions.as_deref());
        shared.into_iter().chain(own)
    }

    /// The provider of a seat, with its name. `None` when the company has no provider.
    pub fn provider(&self, role: &Role) -> Option<(&str, &Provider)> {
        let found = match &role.provider {
            Some(name) => self.providers.get_key_value(name),
            None => self.providers.first_key_value(),
        };
        found.map(|(name, provider)| (name.as_str(), provider))
    }

    /// The names of all `${VAR}` references, each with the paths that use it.
    pub fn references(&self) -> &BTreeMap<String, Vec<String>> {
        &self.references
    }

    /// What an operator should know although the document is accepted.
    pub fn warnings(&self) -> &[Problem] {
        &self.warnings
    }
}

/// Whether the `budget` of a company, a template or a role has `reserve`.
fn has_reserve(owner: &Value) -> bool {
    owner["budget"]["reserve"] == true
}

fn ignore_rules<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<IgnoreRule>>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?;
    let rules: Option<Vec<IgnoreRule>> = texts.iter().map(|text| IgnoreRule::read(text)).collect();
    rules.map(Some).ok_or_else(|| D::Error::custom("not a rule"))
}

fn key_source<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<KeySource>, D::Error> {
    let text = String::deserialize(deserializer)?;
    KeySource::read(&text).map(Some).ok_or_else(|| D::Error::custom("not a source of keys"))
}

fn utc() -> Zone {
    Zone::parse("time_zone", "UTC").expect("the database is part of the binary")
}

fn yes() -> bool {
    true
}

fn timeout_seconds() -> u64 {
    120
}

fn max_rounds() -> u64 {
    20
}

fn per_second<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u32>, D::Error> {
    // A `second` that breaks its rule is missing here, and has its own problem.
    Ok(BTreeMap::<String, u32>::deserialize(deserializer)?.remove("second"))
}

fn zone<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Zone, D::Error> {
    Zone::parse("time_zone", &String::deserialize(deserializer)?).map_err(D::Error::custom)
}

fn ceilings<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Ceilings, D::Error> {
    let listed = BTreeMap::<String, Value>::deserialize(deserializer)?;
    // Other keys are notes, or belong to a newer build.
    let stated = Period::ALL.into_iter().filter_map(|period| Some((period.name(), listed.get(period.name())?)));
    let stated: Result<Vec<_>, _> =
        stated.map(|(period, tokens)| u64::deserialize(tokens).map(|n| (period, n))).collect();
    Ceilings::parse(stated.map_err(D::Error::custom)?).map_err(D::Error::custom)
}
