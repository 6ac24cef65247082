//! The log as JSON: one object on each line. `docs/reference/log-events.md` lists its keys.
//!
//! Uses [`nodeproto::terminal`]. Tests: in this file, and `engine/node/tests/node/metrics/log.rs`.

use std::fmt;

use nodeproto::terminal;
use serde::Serialize;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The crates whose events begin with their name.
const OWN: [&str; 5] = ["crewlet", "crewlet_agents", "crewlet_cluster", "crewlet_state", "engine"];

/// Writes the lines of this node.
#[derive(Clone)]
pub(super) struct Json {
    pub(super) node: String,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    level: String,
    event: &'a str,
    node: &'a str,
    target: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<&'a str>,
    /// Apart from the keys above, because events have fields named `node` and `event`.
    fields: &'a Map<String, Value>,
}

impl Json {
    /// The line for a text that the process writes at every level.
    pub(super) fn said(&self, level: Level, event: &str, text: &str) -> String {
        self.line(level, "crewlet", event, Some(text), &Map::new())
    }

    fn line(
        &self,
        level: Level,
        target: &str,
        event: &str,
        message: Option<&str>,
        fields: &Map<String, Value>,
    ) -> String {
        let mut time = String::new();
        let level = level.as_str().to_ascii_lowercase();
        let _infallible = SystemTime.format_time(&mut Writer::new(&mut time));
        let line = Line { time, level, event, node: &self.node, target, message, fields };
        let line = serde_json::to_string(&line).expect("it has a JSON form");
        // JSON allows some characters that a terminal obeys, or that a reader takes for a line end.
        format!("{}\n", terminal::json(&line))
    }
}

impl<S, N> FormatEvent<S, N> for Json
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut writer: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut fields = Fields::default();
        let about = event.metadata();
        event.record(&mut fields);
        let (name, message) = name(about.target(), fields.message.as_deref().unwrap_or_default());
        writer.write_str(&self.line(*about.level(), about.target(), name, message, &fields.others))
    }
}

/// The name of an event, and its text for people. The text of another program never becomes a name.
fn name<'a>(target: &str, message: &'a str) -> (&'a str, Option<&'a str>) {
    let origin = target.split("::").next().unwrap_or_default();
    match message.split_once(": ") {
        _ if origin == "nats_server" => ("broker_output", Some(message)),
        _ if !OWN.contains(&origin) => ("library_output", Some(message)),
        Some((name, text)) => (name, Some(text)),
        None => (message, None),
    }
}

#[derive(Default)]
struct Fields {
    message: Option<String>,
    others: Map<String, Value>,
}

impl Fields {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        match value.into() {
            // The macro's own text comes first. A later `message` is a field of the event.
            Value::String(text) if field.name() == "message" && self.message.is_none() => self.message = Some(text),
            value => drop(self.others.insert(field.name().trim_start_matches("r#").to_owned(), value)),
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    /// The milliseconds of a `Duration` have this type.
    fn record_u128(&mut self, field: &Field, value: u128) {
        self.add(field, u64::try_from(value).map_or_else(|_| Value::from(value.to_string()), Value::from));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The line of one event, without its time.
    fn logged(log: impl FnOnce()) -> Value {
        let file = tempfile::NamedTempFile::new().unwrap();
        let format = Json { node: "n1".to_owned() };
        let subscriber = tracing_subscriber::fmt().event_format(format).with_writer(file.reopen().unwrap()).finish();
        tracing::subscriber::with_default(subscriber, log);
        let text = std::fs::read_to_string(file.path()).unwrap();
        let line = text.strip_suffix('\n').unwrap();
        assert_eq!(terminal::line(line), line);
        let mut line: Map<String, Value> = serde_json::from_str(line).unwrap();
        line.remove("time").unwrap().as_str().unwrap().parse::<jiff::Timestamp>().unwrap();
        line.into()
    }

    #[test]
    fn event_keeps_any_text_and_the_types_of_its_fields() {
        let error = "a\"}\\\u{1b}[2J\r\n{\"level\":\u{0}\u{7f}\u{9b}\u{2028}\u{202e}😀";
        let (none, ms) = (None::<u64>, 12_u128);
        let line = logged(|| {
            tracing::warn!(%error, node = "n2", event = -1, ms, share = 0.5, nan = f64::NAN, tls = true, none, message = ?[1], "setting_warning");
        });
        let fields = json!({
            "error": error, "node": "n2", "event": -1, "ms": 12, "share": 0.5, "nan": null, "tls": true, "message": "[1]",
        });
        let target = module_path!();
        assert_eq!(
            line,
            json!({"level": "warn", "event": "setting_warning", "node": "n1", "target": target, "fields": fields})
        );
    }

    #[test]
    fn text_of_another_program_is_never_the_name_of_an_event() {
        assert_eq!(name("nats_server", "node_stopped"), ("broker_output", Some("node_stopped")));
        assert_eq!(name("async_nats::connector", "event: closed"), ("library_output", Some("event: closed")));
        assert_eq!(name("engine::lease", "watch_ended: it may be stale"), ("watch_ended", Some("it may be stale")));
    }
}
