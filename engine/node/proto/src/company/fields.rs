//! The fields of the company document, in one table.
//!
//! Every text, list and map that its format does not bound states a limit with `most`, which only a new document has to keep.
//! Every field of a later version states it with `since`, so that a fleet of mixed builds refuses it by name.

use super::cron;
use super::format::Format;
use super::harmless;
use super::shape::{COUNT_MAX, Shape, field};

/// The most seats, and the most integrations.
pub(super) const SEATS_MAX: usize = 100_000;
/// The most providers, MCP servers or templates, and the most tools that a seat names.
const PARTS_MAX: usize = 10_000;
/// The most keys, arguments, variables, headers or labels, and the most schedules or own servers of a seat.
const ITEMS_MAX: usize = 1_000;

/// The longest name, title, model, tool or label, in characters.
pub(super) const LINE_CHARS_MAX: usize = 1_000;
/// The longest URL or command.
const URL_CHARS_MAX: usize = 8_192;
/// The longest secret, header, argument or variable. Linux passes no longer one to a program.
const VALUE_CHARS_MAX: usize = 131_072;
/// The longest message of a schedule. Its delivery fits into a record, also if JSON takes six bytes for each character.
pub(super) const MESSAGE_CHARS_MAX: usize = 150_000;
/// The longest instructions: about a million tokens.
const INSTRUCTIONS_CHARS_MAX: usize = 4_000_000;
/// The largest `body`, in bytes of JSON.
const BODY_BYTES_MAX: usize = 1 << 20;

const FREE: Shape = Shape::Text(Format::Free);
const NAME: Shape = Shape::Text(Format::Name);
const TEMPLATE: Shape = Shape::Text(Format::Template);
const HEADERS: Shape = Shape::Named(Format::Header, &TEMPLATE);
/// The node reads one whole answer with one choice, and offers the tools itself.
const BODY: Shape =
    Shape::Object(&["function_call", "functions", "messages", "n", "stream", "stream_options", "tools"]);

/// The whole document.
pub(crate) const COMPANY: Shape = Shape::Fields(&[
    field("name", FREE, "The company's name.").most(LINE_CHARS_MAX).required(),
    field(
        "time_zone",
        Shape::Text(Format::TimeZone),
        "The clock of budgets and schedules, such as Europe/Berlin. UTC by default.",
    ),
    field("public_url", Shape::Text(Format::Url), "Where third parties reach the fleet's /webhooks.")
        .most(URL_CHARS_MAX),
    field("budget", BUDGET, "Ceilings of the whole company, in tokens."),
    field("providers", Shape::Named(Format::Name, &PROVIDER), "The chat-completions providers, by name.")
        .most(PARTS_MAX),
    field("mcp_servers", Shape::Named(Format::Name, &MCP_SERVER), "The MCP servers, by name.").most(PARTS_MAX),
    field(
        "integrations",
        Shape::Named(Format::Name, &INTEGRATION),
        "The senders of webhooks, by name. Each posts to /webhooks/NAME.",
    )
    .most(SEATS_MAX),
    field("templates", Shape::Named(Format::Name, &SEAT_TEMPLATE), "What seats share, by name. Each is stored once.")
        .most(PARTS_MAX)
        .since(3),
    field("roles", Shape::Named(Format::Name, &ROLE), "The seats, by handle.").most(SEATS_MAX),
]);

const BUDGET: Shape = Shape::Fields(&[
    field("day", Shape::Count(1, COUNT_MAX), "From midnight to midnight."),
    field("week", Shape::Count(1, COUNT_MAX), "From Monday."),
    field("month", Shape::Count(1, COUNT_MAX), "The calendar month."),
    field(
        "reserve",
        Shape::Flag,
        "Reserves the most that a call can cost before it is made, so that no call passes a ceiling.",
    )
    .since(3),
]);

const PROVIDER: Shape = Shape::Fields(&[
    field(
        "base_url",
        Shape::Text(Format::UrlTemplate),
        "The URL before /chat/completions, or with it. A query is kept.",
    )
    .most(URL_CHARS_MAX)
    .required()
    .masked_unless(harmless::url),
    field("model", TEMPLATE, "The model's name at the provider.").most(LINE_CHARS_MAX).required(),
    field(
        "api_keys",
        Shape::List(&TEMPLATE),
        "The API keys. A key that the provider refuses cools down, and the next one is used.",
    )
    .most(ITEMS_MAX)
    .each(VALUE_CHARS_MAX)
    .secret(),
    field("timeout_seconds", Shape::Count(1, 3600), "The longest wait for one reply. 120 by default."),
    field(
        "body",
        BODY,
        "Fields that are merged into each request, such as temperature. null removes a field. They are sent verbatim.",
    )
    .most(BODY_BYTES_MAX)
    .since(2),
    field("headers", HEADERS, "Headers of each request.").most(ITEMS_MAX).each(VALUE_CHARS_MAX).secret().since(2),
    field(
        "api_key_header",
        Shape::Text(Format::Header),
        "The header that takes the bare key, such as api-key. By default, Authorization takes it as a bearer token.",
    )
    .most(LINE_CHARS_MAX)
    .since(2),
]);

const MCP_SERVER: Shape = Shape::Fields(&[
    field("command", TEMPLATE, "The program. It speaks MCP over its standard input and output. State command or url.").most(URL_CHARS_MAX).masked_unless(harmless::command),
    field("args", Shape::List(&TEMPLATE), "Its arguments. Other users of the host can list them, so put secrets into env.").most(ITEMS_MAX).each(VALUE_CHARS_MAX).masked_unless(harmless::argument),
    field(
        "env",
        ENV,
        "Its environment variables. From the node's environment it gets only HOME, LANG, LOGNAME, PATH, SHELL, TMPDIR, TZ and USER.",
    ).most(ITEMS_MAX).each(VALUE_CHARS_MAX)
    .secret(),
    field(
        "shared",
        Shape::Flag,
        "true, the default: one process on each node, for all its seats. false: one process for each seat that lists the server.",
    ),
    field("url", Shape::Text(Format::UrlTemplate), "Where it speaks MCP over Streamable HTTP.").most(URL_CHARS_MAX).since(2).masked_unless(harmless::url),
    field("headers", HEADERS, "Headers of each request to url.").most(ITEMS_MAX).each(VALUE_CHARS_MAX).secret().since(2),
    field("timeout_seconds", Shape::Count(1, 86_400), "The longest wait for one call of a tool. 120 by default.").since(2),
]);

const ENV: Shape = Shape::Named(Format::Variable, &TEMPLATE);

const INTEGRATION: Shape = Shape::Fields(&[
    field("seat", NAME, "The seat that receives its deliveries.").required(),
    field("signing_secret", TEMPLATE, "The key of the HMAC signature of each delivery.")
        .most(VALUE_CHARS_MAX)
        .required()
        .secret(),
    field(
        "previous_signing_secret",
        PREVIOUS_SECRET,
        "The key before a rotation. Deliveries in the queue still have its signature.",
    ),
    field("register", REGISTER, "Lets the fleet register the webhook at the sender. Without it, enter the URL there."),
    field("scheme", SCHEME, "How the sender signs. github by default.").since(2),
    field("events", Shape::List(&FREE), "The events that start a turn, such as push or issues.opened. All by default.")
        .most(ITEMS_MAX)
        .each(LINE_CHARS_MAX)
        .since(3),
    field(
        "ignore",
        Shape::List(&Shape::Text(Format::IgnoreRule)),
        "A webhook that matches one of these rules starts no turn, as with /sender/login = acme-bot.",
    )
    .most(ITEMS_MAX)
    .each(LINE_CHARS_MAX)
    .since(4),
    field("own_posts", Shape::Flag, "Whether a webhook that reports the agent's own post starts a turn. false by default.")
        .since(4),
    field(
        "follow_threads",
        Shape::Flag,
        "In Slack channels, the seat gets only mentions, and replies in threads that have a mention or a post of its own. false by default.",
    )
    .since(5),
    field(
        "conversation",
        Shape::Text(Format::Conversation),
        "Where a webhook names its conversation. By default, each channel, issue or customer of the scheme has its own.",
    )
    .most(LINE_CHARS_MAX)
    .since(3),
]);

const SCHEME: Shape = Shape::OneOf(&["github", "jira", "gitlab", "shopify", "stripe", "slack", "standard_webhooks"]);

const PREVIOUS_SECRET: Shape = Shape::Fields(&[
    field("secret", TEMPLATE, "The key.").most(VALUE_CHARS_MAX).required().secret(),
    field("until", Shape::Text(Format::Instant), "When it stops being accepted.").most(LINE_CHARS_MAX).required(),
]);

const REGISTER: Shape = Shape::Fields(&[
    field("url", Shape::Text(Format::UrlTemplate), "The sender's list of hooks. It gets the signing secret.")
        .most(URL_CHARS_MAX)
        .required()
        .secret(),
    field("headers", Shape::Named(Format::Header, &TEMPLATE), "Headers of each request to url.")
        .most(ITEMS_MAX)
        .each(VALUE_CHARS_MAX)
        .secret(),
    field("body", Shape::Object(&["config"]), "Further fields of the hook, such as events. They are sent verbatim.")
        .most(BODY_BYTES_MAX)
        .since(2),
]);

const SEAT_TEMPLATE: Shape = Shape::Fields(&[
    field("instructions", FREE, "What its agents are to do. A seat's own instructions follow these.")
        .most(INSTRUCTIONS_CHARS_MAX),
    field("provider", NAME, "The provider of each seat that names none."),
    field("max_rounds", Shape::Count(1, 1000), "The max_rounds of each seat that states none."),
    field("budget", BUDGET, "The ceilings of each seat that states no budget. Each seat has its own count."),
]);

const ROLE: Shape = Shape::Fields(&[
    field("template", NAME, "The template whose instructions and defaults it gets.").since(3),
    field("title", FREE, "What people call it.").most(LINE_CHARS_MAX),
    field("instructions", FREE, "What the agent is to do. It is passed on verbatim.").most(INSTRUCTIONS_CHARS_MAX),
    field("provider", NAME, "The provider. The only one by default."),
    field("max_rounds", Shape::Count(1, 1000), "Calls of the provider in one turn. 20 by default."),
    field("budget", BUDGET, "Ceilings of this seat, in tokens."),
    field("rate", RATE, "How often the seat may be woken, in the whole fleet. Further deliveries wait.").since(2),
    field(
        "concurrent_conversations",
        Shape::Count(1, 256),
        "How many of its conversations run a turn at once, within node.max_concurrent. 1 by default.",
    )
    .since(4),
    field("require_conversation", Shape::Flag, "Refuses a message without a conversation key. false by default.")
        .since(4),
    field("remember_calls", Shape::Flag, "With false, no history keeps tool calls or their results. true by default.")
        .since(5),
    field(
        "remember_shared_calls",
        Shape::Flag,
        "Keeps tool calls and their results in the history that all senders without a key share. false by default.",
    )
    .since(4),
    field("placement", PLACEMENT, "The nodes that may hold the seat. All by default."),
    field("schedules", Shape::Named(Format::Name, &SCHEDULE), "Messages to the seat at fixed times, by name.")
        .most(ITEMS_MAX),
    field(
        "mcp_servers",
        Shape::Named(Format::Name, &OWN_SERVER),
        "The servers of which the seat gets a child of its own.",
    )
    .most(ITEMS_MAX),
    field(
        "tools",
        Shape::List(&Shape::Text(Format::Tool)),
        "The tools that the agent gets. SERVER stands for all tools of a server. All by default.",
    )
    .most(PARTS_MAX)
    .each(LINE_CHARS_MAX)
    .since(2),
    field("asks", Shape::List(&NAME), "The seats that the agent may ask with the tool ask_seat. None by default.")
        .most(ITEMS_MAX)
        .since(2),
    field("body", BODY, "Fields that are merged into each request, after those of the provider.")
        .most(BODY_BYTES_MAX)
        .since(2),
    field("headers", HEADERS, "Headers of each request, over those of the provider.")
        .most(ITEMS_MAX)
        .each(VALUE_CHARS_MAX)
        .secret()
        .since(2),
]);

/// The bucket `rate` keeps a count for three seconds, so it has no longer window.
const RATE: Shape =
    Shape::Fields(&[field("second", Shape::Count(1, 10_000), "Turns in each second of the clock.").required()]);

const PLACEMENT: Shape = Shape::Fields(&[
    field("node", Shape::Text(Format::Id), "The id of the only node."),
    field("labels", Shape::Named(Format::Id, &FREE), "Labels that a node must have, with these values.")
        .most(ITEMS_MAX)
        .each(LINE_CHARS_MAX),
]);

const SCHEDULE: Shape = Shape::Fields(&[
    field("cron", Shape::Text(Format::Cron), "Minute, hour, day of month, month, day of week, on the company's clock.")
        .most(cron::CHARS_MAX)
        .required(),
    field("message", FREE, "The delivery's text.").most(MESSAGE_CHARS_MAX).required(),
]);

const OWN_SERVER: Shape = Shape::Fields(&[
    field("env", ENV, "Environment variables of this child, over those of the server.")
        .most(ITEMS_MAX)
        .each(VALUE_CHARS_MAX)
        .secret(),
    field("headers", HEADERS, "Headers of this seat's requests to url, over those of the server.")
        .most(ITEMS_MAX)
        .each(VALUE_CHARS_MAX)
        .secret()
        .since(2),
]);
