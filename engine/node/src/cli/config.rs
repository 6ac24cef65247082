//! `crewlet config`: shows and changes the company's configuration through a running node.
//!
//! Uses `client`. Tests: `engine/node/tests/http/cli.rs`, `engine/node/tests/node/together/texts.rs`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args as ClapArgs, Subcommand};
use engine::env::Env;
use nodeproto::api::config::{
    Active, Confirmed, Fate, NOTHING_TO_CONFIRM, Progress, Revision, Rollout, Row, Rows, Undone,
};
use nodeproto::company::{FieldChange, Plan, Preview, may_have_masks};
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue, IF_MATCH};
use serde::Deserialize;
use serde_json::{Value, json};

use super::client::{Asks, Client, CommandResult, Connection, Request, segment, usage};
use super::document::Document;
use super::exit::{EXIT_CODES, Exit};
use super::offline::{Found, Stopped, UNCHANGED};
use super::output::{Answer, Output, cell, print, print_data, print_text, table, tell, time};
use super::values::{count, duration, whole_seconds};
use crate::control::document::TEXT_BYTES_MAX;

/// How often `--wait` asks for the progress.
const PROGRESS_EVERY: Duration = Duration::from_millis(300);

const PLAN: (Method, &str) = (Method::POST, "/config/plan");

const UNREADABLE: &str = "the node cannot read the active document, so it does not know which seats go";

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Activates a company document, after every node has tried it
    ///
    /// While no node runs on this machine, the document is stored for the next start of one.
    #[command(after_help = EXIT_CODES)]
    Apply(Apply),
    /// As `apply`, but writes nothing if the document is active already
    ///
    /// With --node-file, the command goes to that node: through the API in its file while it runs, else into its database.
    #[command(after_help = EXIT_CODES)]
    Import(Apply),
    /// Prints a document that `import` reads. `${NAME}` stays a reference
    Export {
        /// An earlier revision
        revision: Option<String>,
        /// Prints credentials and notes instead of their masks. It needs the scope `operate`, and is recorded
        #[arg(long)]
        reveal: bool,
    },
    /// Activates a revision again, always at a new epoch. It keeps its id and its author
    #[command(after_help = EXIT_CODES)]
    Activate {
        /// The revision. Default: the active one, as `reload` does
        revision: Option<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// Seals the stored revisions and the secrets with the active key, as `crewlet secrets rekey` does
    #[command(after_help = EXIT_CODES)]
    Rekey,
    /// Says what a document would change
    Plan {
        /// The document; `-` reads standard input
        file: PathBuf,
    },
    /// Prints the active document, without credentials
    Show {
        /// An earlier revision
        revision: Option<String>,
    },
    /// Returns to the configuration before the active one
    ///
    /// After an undo or a revert, that is the configuration which they replaced. `--if-revision` guards against it.
    #[command(after_help = EXIT_CODES)]
    Undo {
        #[command(flatten)]
        expected: Expected,
        #[command(flatten)]
        wait: Wait,
    },
    /// Keeps a configuration that `--confirm-within` would undo
    #[command(after_help = EXIT_CODES)]
    Confirm(Expected),
    /// Reads all secrets anew, on every node
    #[command(after_help = EXIT_CODES)]
    Reload(Wait),
    /// Lists the revisions that the node knows
    Revisions {
        /// How many
        #[arg(long, default_value_t = 20, value_parser = count::<u32, 0, { u32::MAX as u64 }>)]
        limit: u32,
        /// How many to skip
        #[arg(long, default_value_t = 0, value_parser = count::<u32, 0, { u32::MAX as u64 }>)]
        offset: u32,
    },
    /// Shows what a revision changed
    Diff {
        /// The revision
        revision: String,
        /// The revision to compare with. Default: the one before
        #[arg(long, value_name = "REVISION")]
        against: Option<String>,
    },
    /// Activates the document of an earlier revision, as a new revision
    #[command(after_help = EXIT_CODES)]
    Revert {
        /// The revision
        revision: String,
        #[command(flatten)]
        expected: Expected,
        #[command(flatten)]
        wait: Wait,
    },
    /// Prints the JSON Schema of a document
    Schema {
        /// Prints that of the node file
        #[arg(long)]
        node: bool,
    },
}

#[derive(ClapArgs)]
pub(crate) struct Wait {
    /// Waits until every node has applied the configuration
    #[arg(long)]
    wait: bool,
    /// The longest wait
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = duration)]
    wait_within: Duration,
}

#[derive(ClapArgs, Default)]
pub(crate) struct Expected {
    /// Refuses the change if another revision is active
    #[arg(long, value_name = "REVISION")]
    if_revision: Option<String>,
}

impl Expected {
    /// A request without a body that states the condition.
    fn request(&self) -> CommandResult<Request<'static>> {
        let mut request = Request::default();
        if let Some(revision) = &self.if_revision {
            match HeaderValue::from_str(&format!("\"{revision}\"")) {
                Ok(tag) if !revision.is_empty() => drop(request.headers.insert(IF_MATCH, tag)),
                Ok(_) | Err(_) => return Err(usage("--if-revision is a revision's id")),
            }
        }
        Ok(request)
    }
}

#[derive(ClapArgs)]
pub(crate) struct Apply {
    /// The document, JSON or YAML; `-` reads standard input
    file: PathBuf,
    /// What the change is for
    #[arg(long, short)]
    summary: Option<String>,
    /// Undoes the change after this time in whole seconds, unless `crewlet config confirm` keeps it
    #[arg(long, value_name = "TIME", value_parser = whole_seconds)]
    confirm_within: Option<Duration>,
    /// Activates the document even if some node cannot apply it, or does not answer
    #[arg(long)]
    force: bool,
    /// Activates content that was undone
    #[arg(long)]
    again: bool,
    /// Allows a document that removes more than 20 % of the seats
    #[arg(long)]
    allow_removal: bool,
    #[command(flatten)]
    expected: Expected,
    #[command(flatten)]
    wait: Wait,
    #[command(flatten)]
    stopped: Stopped,
}

/// Runs the command.
pub(crate) async fn run(Asks { command, connection }: Asks<Command>) -> CommandResult<Exit> {
    let client = Client::new(&connection)?;
    let output = connection.output;
    match command {
        Command::Apply(args) => return Box::pin(apply(client, &connection, args, Verb::Apply)).await,
        Command::Import(args) => return Box::pin(apply(client, &connection, args, Verb::Import)).await,
        Command::Export { revision, reveal } => export(&client, output, revision, reveal).await?,
        Command::Activate { revision: Some(id), wait } => {
            let path = format!("/config/revisions/{}/activate", segment(&id));
            return change(&client, output, &path, &Expected::default(), &wait).await;
        }
        Command::Rekey => return super::secrets::rekey(&client, output).await,
        Command::Plan { file } => {
            let plan = Document::read(&file)?.send(&client, PLAN, &[], HeaderMap::new()).await?;
            print_text(output, &plan, describe_preview);
        }
        Command::Show { revision } => print_data(output, &masked(&client, revision).await?),
        Command::Undo { expected, wait } => return change(&client, output, "/config/undo", &expected, &wait).await,
        Command::Reload(wait) | Command::Activate { revision: None, wait } => {
            return change(&client, output, "/config/reload", &Expected::default(), &wait).await;
        }
        Command::Revert { revision, expected, wait } => {
            let path = format!("/config/revisions/{}/revert", segment(&revision));
            return change(&client, output, &path, &expected, &wait).await;
        }
        Command::Confirm(expected) => {
            let answer = client.ask(Method::POST, "/config/confirm", expected.request()?).await?;
            print(output, &answer, |answer: &Confirmed| match answer.confirmed {
                true => "confirmed: the configuration stays\n".to_owned(),
                false => "nothing to confirm: the active configuration is not on trial\n".to_owned(),
            });
        }
        Command::Revisions { limit, offset } => {
            let query = [("limit", limit.to_string()), ("offset", offset.to_string())];
            let page = client.get::<Rows>("/config/revisions", &query).await?;
            print(output, &page, describe_revisions);
            let next = u64::from(offset) + page.read.revisions.len() as u64;
            let total = page.read.total;
            if next < u64::from(total) {
                tell!("The node has {total} revisions. `--offset {next}` lists the next page.");
            }
        }
        Command::Diff { revision, against } => {
            let query: Vec<_> = against.into_iter().map(|against| ("against", against)).collect();
            let path = format!("/config/revisions/{}/diff", segment(&revision));
            let diff = client.ask_text(Method::GET, &path, Request { query: &query, ..Request::default() }).await?;
            print_text(output, &diff.into(), String::clone);
        }
        Command::Schema { node: false } => print_data::<Value>(output, &nodeproto::company::schema().into()),
        Command::Schema { node: true } => print_data::<Value>(output, &nodeproto::node_file::schema().into()),
    }
    Ok(Exit::Done)
}

/// A document with its masks, by default the active one.
async fn masked(client: &Client, revision: Option<String>) -> CommandResult<Answer<Value>> {
    let Some(id) = revision else { return client.get("/config", &[]).await };
    Ok(client.get::<Revision>(&format!("/config/revisions/{}", segment(&id)), &[]).await?.read.document.into())
}

async fn export(client: &Client, output: Output, revision: Option<String>, reveal: bool) -> CommandResult<()> {
    let document = if reveal {
        let mut query = vec![("reveal", true.to_string())];
        query.extend(revision.map(|revision| ("revision", revision)));
        client.get("/config/export", &query).await?
    } else {
        masked(client, revision).await?
    };
    // The indentation must not take a document beyond what `import` reads.
    let fits = format!("{:#}", document.read).len() < TEXT_BYTES_MAX;
    print_data(if fits { output } else { Output::Json }, &document);
    if !reveal && may_have_masks(&document.read) {
        tell!("warning: the document has masks. An import fills them from the revision that is active then.");
        tell!("  For another fleet or a later time, `--reveal` prints the values.");
    }
    Ok(())
}

/// The commands that take a document.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verb {
    Apply,
    Import,
}

/// The part of `GET /config/rollout/active` that names the activation.
#[derive(Deserialize)]
struct Current {
    revision: String,
    epoch: u64,
}

async fn apply(mut client: Client, connection: &Connection, args: Apply, verb: Verb) -> CommandResult<Exit> {
    let document = Document::read(&args.file)?;
    let output = connection.output;
    let name = if verb == Verb::Import { "import" } else { "apply" };
    let summary = args.summary.unwrap_or_else(|| format!("{name} {}", cell(&args.file.to_string_lossy())));
    let allowed = |plan: &Plan| {
        if !plan.needs_consent() || args.allow_removal {
            return Ok(());
        }
        if plan.before_unreadable {
            tell!("crewlet: {UNREADABLE}. `--allow-removal` activates the document");
            return Err(Exit::Refused);
        }
        let percent = plan.removed_percent();
        let removed = plan.seats_removed.join(", ");
        tell!("crewlet: the document removes {percent} % of the seats: {removed}. `--allow-removal` activates it");
        Err(Exit::Refused)
    };
    // Whether the document can be stored for a stopped node. --wait, --confirm-within and --if-revision need a running one.
    let can_store_offline = !args.wait.wait && args.confirm_within.is_none() && args.expected.if_revision.is_none();
    if verb == Verb::Import && args.stopped.is_named() {
        match args.stopped.find().await? {
            Found::Stopped(node) if can_store_offline => {
                return args.stopped.import(*node, output, &document, (&summary, args.allow_removal), allowed).await;
            }
            Found::Stopped(node) => {
                node.0.local.close().await;
                tell!("crewlet: the node is stopped. --wait, --confirm-within and --if-revision need a running one");
                return Err(Exit::Unknown);
            }
            Found::Running { api: Some(address), .. } => client = Client::new(&connection.at(address))?,
            Found::Running { api: None, .. } => {
                tell!("crewlet: the node runs without an API. Name another node with --api, without --node-file");
                return Err(Exit::Unknown);
            }
        }
    } else if can_store_offline && client.is_stopped_here().await {
        return args
            .stopped
            .import(
                args.stopped.open(client.address()).await?,
                output,
                &document,
                (&summary, args.allow_removal),
                allowed,
            )
            .await;
    } else {
        args.stopped.warn_of_no_effect();
    }
    let client = &client;
    let plan = document.send(client, PLAN, &[], HeaderMap::new()).await?;
    allowed(&plan.read)?;
    let mut query = vec![("rehearse", (!args.force).to_string()), ("again", args.again.to_string())];
    query.extend(args.confirm_within.map(|within| ("confirm_within", within.as_secs().to_string())));
    query.extend((verb == Verb::Import).then(|| ("if_changed", true.to_string())));
    let mut headers = args.expected.request()?.headers;
    let summary = HeaderValue::from_bytes(summary.as_bytes()).map_err(|_| usage("--summary is one line of text"))?;
    headers.insert(HeaderName::from_static("x-summary"), summary);
    let Answer { written, read } = document.send(client, (Method::PUT, "/config"), &query, headers).await?;
    let Some(read) = read else { return unchanged(client, output, &args.wait).await };
    let activated: Answer<Active> = Answer { written, read };
    print(output, &activated, describe_activation);
    let is_armed = !activated.read.warnings.iter().any(|warning| warning == NOTHING_TO_CONFIRM);
    if let Some(within) = args.confirm_within.filter(|_| is_armed) {
        tell!("It is undone in {} s, unless you run `crewlet config confirm`.", within.as_secs());
    }
    follow(client, output, &activated.read, &args.wait).await
}

/// Ends an import of the active document. Its earlier activation may still be under way.
async fn unchanged(client: &Client, output: Output, wait: &Wait) -> CommandResult<Exit> {
    print(output, &json!({"revision_id": null}).into(), |_| UNCHANGED.to_owned());
    if !wait.wait {
        return Ok(Exit::Done);
    }
    let Current { revision, epoch } = client.get("/config/rollout/active", &[]).await?.read;
    follow(client, output, &Active { revision_id: revision, epoch, warnings: Vec::new(), undone: None }, wait).await
}

/// Asks for an activation without a document.
async fn change(client: &Client, output: Output, path: &str, expected: &Expected, wait: &Wait) -> CommandResult<Exit> {
    let activated = client.ask(Method::POST, path, expected.request()?).await?;
    print(output, &activated, describe_activation);
    follow(client, output, &activated.read, wait).await
}

/// Prints each node's result, until all have one.
async fn follow(client: &Client, output: Output, activated: &Active, wait: &Wait) -> CommandResult<Exit> {
    if !wait.wait {
        return Ok(Exit::Done);
    }
    let query = [("revision", activated.revision_id.clone()), ("epoch", activated.epoch.to_string())];
    let env = Env::system();
    let mut told = Vec::new();
    let by = env.now() + wait.wait_within;
    loop {
        let Rollout { progress, nodes } = client.get("/config/rollout", &query).await?.read;
        for node in nodes.iter().filter(|node| node.applied.is_some()) {
            if !told.contains(node) {
                print(output, &node.clone().into(), |node| match &node.error {
                    None => format!("{}: applied\n", node.node),
                    Some(error) => format!("{}: failed: {error}\n", node.node),
                });
                told.push(node.clone());
            }
        }
        let (exit, text) = match progress {
            Progress::Converged => (Exit::Done, "every node applied it"),
            Progress::RefusedBySome => {
                (Exit::RefusedBySome, "some nodes cannot apply it. `crewlet explain NODE` says why")
            }
            Progress::RefusedByAll => (Exit::RefusedByAll, "no node can apply it. All serve the configuration before"),
            Progress::Undone => (Exit::Undone, "it was undone"),
            Progress::Superseded => (Exit::Superseded, "another configuration was activated since"),
            Progress::Running if env.now() >= by => {
                for node in nodes.iter().filter(|node| node.applied.is_none()) {
                    tell!("{}: unknown: it has not finished in time", node.node);
                }
                (Exit::Unknown, "`crewlet explain NODE` says what a node waits for")
            }
            Progress::Running => {
                env.sleep(PROGRESS_EVERY).await;
                continue;
            }
        };
        tell!("{text}");
        return Ok(exit);
    }
}

fn describe_activation(activated: &Active) -> String {
    for warning in &activated.warnings {
        tell!("warning: {warning}");
    }
    if let Some(Undone { revision_id, created_by, summary }) = &activated.undone {
        tell!("Undone: {revision_id} by {}: {}", cell(created_by), cell(summary));
    }
    format!("{} is active, epoch {}\n", activated.revision_id, activated.epoch)
}

fn describe_revisions(answer: &Rows) -> String {
    let lines = answer.revisions.iter().map(|row| {
        let [id, by, source, summary] = [&row.id, &row.created_by, &row.source, &row.summary].map(|text| cell(text));
        [id, time(row.created_at), by, source, describe_fate(row), summary]
    });
    table(["REVISION", "WRITTEN AT", "BY", "THROUGH", "FATE", "SUMMARY"], lines)
}

/// Such as `active`, or `failed on 3 of 3 nodes, undone by ada`. A dash is unknown.
fn describe_fate(row: &Row) -> String {
    let mut parts = Vec::new();
    if row.active {
        parts.push("active".to_owned());
    }
    if let Some(Fate { applied_on, failed_on, undone_by, .. }) = &row.fate {
        if *failed_on > 0 {
            parts.push(format!("failed on {failed_on} of {} nodes", applied_on + failed_on));
        } else if *applied_on > 0 && !row.active {
            parts.push("applied".to_owned());
        }
        if let Some(by) = undone_by.as_ref().filter(|_| !row.active) {
            parts.push(format!("undone by {}", cell(by)));
        }
    }
    if parts.is_empty() { "-".to_owned() } else { parts.join(", ") }
}

fn describe_preview(preview: &Preview) -> String {
    let Preview { plan, fields, fields_more, warnings, .. } = preview;
    for warning in warnings {
        tell!("warning: {warning}");
    }
    if plan.is_empty() && fields.is_empty() {
        return "no seat, child or budget changes\n".to_owned();
    }
    let mut lines = Vec::new();
    let mut list = |what: &str, names: &[String]| {
        if !names.is_empty() {
            lines.push(format!("{what}: {}\n", names.join(", ")));
        }
    };
    list("seats added", &plan.seats_added);
    list("seats removed", &plan.seats_removed);
    list("seats with a new placement", &plan.seats_moved.iter().map(|seat| seat.seat.clone()).collect::<Vec<_>>());
    let children = plan.children.iter().map(|child| format!("{} {:?}", child.server, child.change).to_lowercase());
    list("MCP servers", &children.collect::<Vec<_>>());
    list("seats whose own MCP servers change with their next node", &plan.own_children_outdated);
    list("seats with other tools, asks, rate, body fields or headers", &plan.agents_changed);
    let tokens = |tokens: Option<std::num::NonZeroU64>| tokens.map_or_else(|| "no limit".to_owned(), |n| n.to_string());
    let budgets = plan.budgets.iter().map(|budget| {
        let who = budget.seat.as_deref().unwrap_or("the company");
        format!("{who} per {}: {} → {}", budget.period, tokens(budget.from), tokens(budget.to))
    });
    list("budgets", &budgets.collect::<Vec<_>>());
    lines.extend(fields.iter().map(describe_field));
    if *fields_more > 0 {
        lines.push(format!("{fields_more} more fields change\n"));
    }
    if plan.before_unreadable {
        lines.push(format!("`crewlet config apply` needs --allow-removal: {UNREADABLE}\n"));
    } else if plan.needs_consent() {
        lines.push(format!(
            "`crewlet config apply` needs --allow-removal: {} % of the seats go\n",
            plan.removed_percent()
        ));
    }
    // The values are JSON already. An escape before that would double their backslashes.
    lines.iter().map(|line| cell(line.strip_suffix('\n').unwrap_or(line)) + "\n").collect()
}

fn describe_field(field: &FieldChange) -> String {
    let FieldChange { path, change, from, to, .. } = field;
    match (from, to) {
        (Some(from), Some(to)) => format!("{path}: {from} → {to}\n"),
        (_, Some(to)) if change == "added" => format!("{path}: added: {to}\n"),
        _ => format!("{path}: {change}\n"),
    }
}
