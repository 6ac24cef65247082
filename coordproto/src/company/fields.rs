//! The fields of the company document, in one table.
//!
//! Every field of a later version states it with `since`, so that a fleet of mixed builds refuses it by name.

use super::format::Format;
use super::shape::{COUNT_MAX, Shape, field};

const FREE: Shape = Shape::Text(Format::Free);
const NAME: Shape = Shape::Text(Format::Name);
const TEMPLATE: Shape = Shape::Text(Format::Template);
const HEADERS: Shape = Shape::Named(Format::Header, &TEMPLATE);
/// The node reads one whole answer with one choice, and offers the tools itself.
const BODY: Shape =
    Shape::Object(&["function_call", "functions", "messages", "n", "stream", "stream_options", "tools"]);

/// The whole document.
pub(super) const COMPANY: Shape = Shape::Fields(&[
    field("name", FREE, "The company's name.").required(),
    field(
        "time_zone",
        Shape::Text(Format::TimeZone),
        "The clock of budgets and schedules, such as Europe/Berlin. UTC by default.",
    ),
    field("public_url", Shape::Text(Format::Url), "Where third parties reach the fleet's /webhooks."),
    field("budget", BUDGET, "Ceilings of the whole company, in tokens."),
    field("providers", Shape::Named(Format::Name, &PROVIDER), "The chat-completions providers, by name."),
    field("mcp_servers", Shape::Named(Format::Name, &MCP_SERVER), "The MCP servers, by name."),
    field(
        "integrations",
        Shape::Named(Format::Name, &INTEGRATION),
        "The senders of webhooks, by name. Each posts to /webhooks/NAME.",
    ),
    field("roles", Shape::Named(Format::Name, &ROLE), "The seats, by handle."),
]);

const BUDGET: Shape = Shape::Fields(&[
    field("day", Shape::Count(1, COUNT_MAX), "From midnight to midnight."),
    field("week", Shape::Count(1, COUNT_MAX), "From Monday."),
    field("month", Shape::Count(1, COUNT_MAX), "The calendar month."),
]);

const PROVIDER: Shape = Shape::Fields(&[
    field("base_url", Shape::Text(Format::UrlTemplate), "The URL before /chat/completions, or with it. A query is kept.").required(),
    field("model", TEMPLATE, "The model's name at the provider.").required(),
    field(
        "api_keys",
        Shape::List(&TEMPLATE),
        "The API keys. A key that the provider refuses cools down, and the next one is used.",
    )
    .secret(),
    field("timeout_seconds", Shape::Count(1, 3600), "The longest wait for one reply. 120 by default."),
    field("body", BODY, "Fields that are merged into each request, such as temperature. null removes a field. They are sent verbatim, and shown in answers.").since(2),
    field("headers", HEADERS, "Headers of each request.").secret().since(2),
    field("api_key_header", Shape::Text(Format::Header), "The header that takes the bare key, such as api-key. By default, Authorization takes it as a bearer token.").since(2),
]);

const MCP_SERVER: Shape = Shape::Fields(&[
    field("command", TEMPLATE, "The program. It speaks MCP over its standard input and output. State command or url."),
    field("args", Shape::List(&TEMPLATE), "Its arguments. They are shown in answers: put secrets into env."),
    field(
        "env",
        ENV,
        "Its environment variables. From the node's environment it gets only HOME, LANG, LOGNAME, PATH, SHELL, TMPDIR, TZ and USER.",
    )
    .secret(),
    field(
        "shared",
        Shape::Flag,
        "true, the default: one process on each node, for all its seats. false: one process for each seat that lists the server.",
    ),
    field("url", Shape::Text(Format::UrlTemplate), "Where it speaks MCP over Streamable HTTP. It is shown in answers: use a reference for a secret part.").since(2),
    field("headers", HEADERS, "Headers of each request to url.").secret().since(2),
    field("timeout_seconds", Shape::Count(1, 86_400), "The longest wait for one call of a tool. 120 by default.").since(2),
]);

const ENV: Shape = Shape::Named(Format::Variable, &TEMPLATE);

const INTEGRATION: Shape = Shape::Fields(&[
    field("seat", NAME, "The seat that receives its deliveries.").required(),
    field("signing_secret", TEMPLATE, "The key of the HMAC signature of each delivery.").required().secret(),
    field(
        "previous_signing_secret",
        PREVIOUS_SECRET,
        "The key before a rotation. Deliveries in the queue still have its signature.",
    ),
    field("register", REGISTER, "Checked and stored only: no node sends a request. Enter the URL at the sender."),
    field("scheme", SCHEME, "How the sender signs. github by default.").since(2),
]);

const SCHEME: Shape = Shape::OneOf(&["github", "jira", "gitlab", "shopify", "stripe", "slack", "standard_webhooks"]);

const PREVIOUS_SECRET: Shape = Shape::Fields(&[
    field("secret", TEMPLATE, "The key.").required().secret(),
    field("until", Shape::Text(Format::Instant), "When it stops being accepted.").required(),
]);

const REGISTER: Shape = Shape::Fields(&[
    field("url", Shape::Text(Format::UrlTemplate), "The sender's address for registrations. Not used.")
        .required()
        .secret(),
    field("headers", Shape::Named(Format::Header, &TEMPLATE), "Headers for that address. Not used.").secret(),
]);

const ROLE: Shape = Shape::Fields(&[
    field("title", FREE, "What people call it."),
    field("instructions", FREE, "What the agent is to do. It is passed on verbatim."),
    field("provider", NAME, "The provider. The only one by default."),
    field("max_rounds", Shape::Count(1, 1000), "Calls of the provider in one turn. 20 by default."),
    field("budget", BUDGET, "Ceilings of this seat, in tokens."),
    field("placement", PLACEMENT, "The nodes that may hold the seat. All by default."),
    field("schedules", Shape::Named(Format::Name, &SCHEDULE), "Messages to the seat at fixed times, by name."),
    field(
        "mcp_servers",
        Shape::Named(Format::Name, &OWN_SERVER),
        "The servers of which the seat gets a child of its own.",
    ),
    field(
        "tools",
        Shape::List(&Shape::Text(Format::Tool)),
        "The tools that the agent gets. SERVER stands for all tools of a server. All by default.",
    )
    .since(2),
    field("body", BODY, "Fields that are merged into each request, after those of the provider.").since(2),
    field("headers", HEADERS, "Headers of each request, over those of the provider.").secret().since(2),
]);

const PLACEMENT: Shape = Shape::Fields(&[
    field("node", Shape::Text(Format::Id), "The id of the only node."),
    field("labels", Shape::Named(Format::Id, &FREE), "Labels that a node must have, with these values."),
]);

const SCHEDULE: Shape = Shape::Fields(&[
    field("cron", Shape::Text(Format::Cron), "Minute, hour, day of month, month, day of week, on the company's clock.")
        .required(),
    field("message", FREE, "The delivery's text.").required(),
]);

const OWN_SERVER: Shape = Shape::Fields(&[
    field("env", ENV, "Environment variables of this child, over those of the server.").secret(),
    field("headers", HEADERS, "Headers of this seat's requests to url, over those of the server.").secret().since(2),
]);
