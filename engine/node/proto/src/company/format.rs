//! The rules for single texts of a document: names, URLs, time zones, schedules and texts with references.
//!
//! Each rule has a pattern for the schema, except where only a database or a parser knows. Tests: `company/tests.rs`.

use coordproto::window::Zone;

use super::document::KeySource;
use super::ignore::IgnoreRule;
use super::{cron, template};

/// The longest name in bytes. It leaves room for the rest of a key or a subject.
pub(super) const NAME_MAX: usize = 64;

/// What a text has to be. No text is empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Any text.
    Free,
    /// Any text, or none.
    Empty,
    /// A name that fits into keys, subjects and URLs.
    Name,
    /// A node's id, or the key of a label.
    Id,
    /// The name of an environment variable.
    Variable,
    /// The name of an HTTP header.
    Header,
    /// An IANA time zone.
    TimeZone,
    /// A cron pattern of five fields.
    Cron,
    /// An instant in RFC 3339.
    Instant,
    /// An HTTP URL.
    Url,
    /// A text whose `${VAR}` references are resolved where it is used.
    Template,
    /// A [`Format::Template`] that is an HTTP URL.
    UrlTemplate,
    /// An MCP server, or one of its tools.
    Tool,
    /// Where a webhook names its conversation.
    Conversation,
    /// Conditions on the fields of a webhook.
    IgnoreRule,
}

impl Format {
    /// The rule that `text` breaks.
    pub(crate) fn broken_rule(self, text: &str) -> Option<String> {
        if text.is_empty() && self != Format::Empty {
            return Some("not empty; leave the field out for its default".to_owned());
        }
        let rest = |letters: &[u8]| text.bytes().all(|b| b.is_ascii_alphanumeric() || letters.contains(&b));
        let starts_alphanumeric = text.bytes().next().is_some_and(|first| first.is_ascii_alphanumeric());
        let rule = match self {
            Format::Free | Format::Empty => return None,
            Format::Name if starts_alphanumeric && rest(b"_-") && text.len() <= NAME_MAX => return None,
            Format::Name => "a letter or digit, then letters, digits, _ and -, at most 64 in all",
            Format::Id if starts_alphanumeric && rest(b"._-") && text.len() <= NAME_MAX => return None,
            Format::Id => "a letter or digit, then letters, digits, ., _ and -, at most 64 in all",
            Format::Variable if template::is_variable(text) => return None,
            Format::Variable => "letters, digits and _, not starting with a digit",
            Format::Header if rest(b"-") => return None,
            Format::Header => "letters, digits and -",
            Format::Tool if is_tool(text) => return None,
            Format::Tool => "SERVER or SERVER/TOOL",
            Format::Conversation if KeySource::read(text).is_some() => return None,
            Format::Conversation => {
                "shared, slack_thread, github_issue, or JSON pointers with spaces between them, such as /ticket/id"
            }
            Format::IgnoreRule if IgnoreRule::read(text).is_some() => return None,
            Format::IgnoreRule => {
                "a rule such as /sender/login = acme-bot, or /action != opened and /user/name = \"Acme Bot\""
            }
            Format::TimeZone | Format::Instant if text.trim() != text => "without a space before or after it",
            Format::TimeZone => return Zone::parse("time_zone", text).err().map(|error| error.rule.to_string()),
            Format::Cron => return cron::read(text).is_none().then(|| cron::refusal(text)),
            Format::Instant if text.parse::<jiff::Timestamp>().is_ok() => return None,
            Format::Instant => "an instant such as 2026-09-23T18:00:00Z",
            Format::Url if is_url(text) => return None,
            Format::Template | Format::UrlTemplate if !template::is_sound(text) => {
                "a text in which ${NAME} names a variable, and $${ stands for ${ itself"
            }
            Format::Template => return None,
            // A reference may hold the scheme and the host.
            Format::UrlTemplate if text.starts_with("${") || is_url(text) => return None,
            Format::Url | Format::UrlTemplate if !text.bytes().all(|byte| byte.is_ascii_graphic()) => {
                "a URL in ASCII and without spaces: remove them, or write them with %, as in %20"
            }
            Format::Url | Format::UrlTemplate if is_url(&text.to_ascii_lowercase()) => {
                "a URL that begins with http:// or https:// in lower case"
            }
            Format::Url | Format::UrlTemplate => "a URL that begins with http:// or https://, without a user name",
        };
        Some(rule.to_owned())
    }

    /// What a JSON Schema can say about it.
    pub(super) fn pattern(self) -> Option<String> {
        const TEMPLATE: &str = r"^(?:[^$]|\$\$\{|\$\{[A-Za-z_][A-Za-z0-9_]*\}|\$(?!\{))+$";
        // Printable ASCII; in the host without / ? # and @.
        const URL: &str = r#"https?://[!"$-.0->A-~]+(?:[/?#][!-~]*)?$"#;
        match self {
            Format::Free | Format::Empty | Format::TimeZone | Format::Cron | Format::Instant => None,
            Format::Name => Some("^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$".to_owned()),
            Format::Id => Some("^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$".to_owned()),
            Format::Variable => Some("^[A-Za-z_][A-Za-z0-9_]*$".to_owned()),
            Format::Header => Some("^[A-Za-z0-9-]+$".to_owned()),
            Format::Tool => Some(r"^[A-Za-z0-9][A-Za-z0-9_-]{0,63}(?:/[\s\S]+)?$".to_owned()),
            Format::Conversation => Some("^(?:shared|slack_thread|github_issue|/[^ ]+(?: /[^ ]+)*)$".to_owned()),
            Format::IgnoreRule => Some(IgnoreRule::pattern()),
            Format::Url => Some(format!("^{URL}")),
            Format::Template => Some(TEMPLATE.to_owned()),
            Format::UrlTemplate => Some(format!(r"(?={TEMPLATE})(?:^\$\{{|^{URL})")),
        }
    }
}

fn is_tool(text: &str) -> bool {
    let (server, tool) = text.split_once('/').map_or((text, None), |(server, tool)| (server, Some(tool)));
    Format::Name.broken_rule(server).is_none() && tool != Some("")
}

/// A host is there, and no user name or password, which every answer would show.
fn is_url(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")) else { return false };
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    !host.is_empty() && !host.contains('@') && text.bytes().all(|byte| byte.is_ascii_graphic())
}
