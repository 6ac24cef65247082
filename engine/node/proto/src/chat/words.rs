//! Finds a provider's words in the body of an error. Each provider and gateway has its own place for them.
//!
//! Leaves out the input that some errors repeat: it is private, and must not decide whose fault a failure is.
//! Tests: `chat/tests/failures.rs`.

use serde_json::Value;

/// A gateway wraps the error of its provider, sometimes as JSON in a text. This bounds the unwrapping.
const DEPTH_MAX: usize = 8;

/// What the body of an error says.
#[derive(Debug, Default)]
pub(super) struct Said {
    /// The sentences for people.
    pub(super) words: String,
    /// The names for programs, such as `context_length_exceeded`.
    pub(super) codes: String,
    /// The field of the request that the error names.
    pub(super) field: Option<String>,
    /// The status that the body states.
    pub(super) status: Option<u16>,
}

impl Said {
    /// `reply` is null for a body that is not JSON. Its `text` counts then.
    pub(super) fn of(reply: &Value, text: &str) -> Said {
        let mut said = Said::default();
        match reply {
            Value::Null if text.trim_start().starts_with('<') => said.add(title(text).unwrap_or("a web page")),
            Value::Null => said.add(text),
            _ => said.collect(reply, 0),
        }
        if said.words.is_empty() {
            said.words = said.codes.trim().to_owned();
        }
        said
    }

    fn collect(&mut self, value: &Value, depth: usize) {
        match value {
            _ if depth > DEPTH_MAX => {}
            Value::String(text) => match serde_json::from_str(text) {
                Ok(inner @ (Value::Object(_) | Value::Array(_))) => self.collect(&inner, depth + 1),
                _ => self.add(text),
            },
            Value::Array(items) => items.iter().take(3).for_each(|item| self.collect(item, depth + 1)),
            Value::Object(_) => {
                self.note_codes(value);
                let field = location(&value["loc"]);
                let rule = value["msg"].as_str();
                match (&field, rule) {
                    (Some(field), Some(rule)) => self.add(&format!("{field}: {rule}")),
                    _ => self.collect(&value["msg"], depth + 1),
                }
                let param = value["param"].as_str().filter(|param| !param.is_empty()).map(str::to_owned);
                self.field = self.field.take().or(field).or(param);
                for place in ["/message", "/error", "/errors", "/detail", "/metadata/raw"] {
                    self.collect(value.pointer(place).unwrap_or(&Value::Null), depth + 1);
                }
            }
            _ => {}
        }
    }

    fn note_codes(&mut self, error: &Value) {
        for code in ["code", "type", "status", "statusCode"].map(|name| &error[name]) {
            match (code.as_u64().or_else(|| code.as_str()?.parse().ok()), code.as_str()) {
                (Some(status @ 400..600), _) => self.status = self.status.or(Some(status as u16)),
                (None, Some(name)) => self.codes.extend([name, " "]),
                _ => {}
            }
        }
    }

    fn add(&mut self, text: &str) {
        // vLLM prints the refused input in the notation of Python.
        let text = text.split(", 'input':").next().unwrap_or_default().trim();
        if !self.words.contains(text) {
            let between = if self.words.is_empty() { "" } else { "; " };
            self.words.extend([between, text]);
        }
    }
}

/// The field that a validation error of Pydantic names, as in `["body", "messages", 2]`.
fn location(path: &Value) -> Option<String> {
    let parts = path.as_array()?.iter().skip_while(|part| *part == "body");
    let parts: Vec<_> = parts.map(|part| part.as_str().map_or_else(|| part.to_string(), str::to_owned)).collect();
    (!parts.is_empty()).then(|| parts.join("."))
}

fn title(page: &str) -> Option<&str> {
    Some(page.split_once("<title>")?.1.split_once("</title>")?.0)
}
