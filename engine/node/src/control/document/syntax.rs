//! Tells the syntax of a text from its file's name, its media type or its first line.
//!
//! Tests: `engine/node/tests/node/documents.rs`.

use std::path::Path;

use super::Format;

/// The syntax of a company document or a node file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    Json,
    Yaml,
    Toml,
}

impl From<Format> for Syntax {
    fn from(format: Format) -> Syntax {
        match format {
            Format::Json => Syntax::Json,
            Format::Yaml => Syntax::Yaml,
        }
    }
}

impl Syntax {
    /// By the extension, in any letter case.
    pub(crate) fn of_name(file: &Path) -> Option<Syntax> {
        match &*file.extension()?.to_str()?.to_ascii_lowercase() {
            "json" => Some(Syntax::Json),
            "yaml" | "yml" => Some(Syntax::Yaml),
            "toml" => Some(Syntax::Toml),
            _ => None,
        }
    }

    /// By the first line with content. YAML would take a comment in JSON for a part of a value, so `{"` means JSON.
    pub(crate) fn guess(bytes: &[u8]) -> Syntax {
        // Every syntax reports an undecodable text alike.
        let text = coordproto::input::text(bytes).unwrap_or_default();
        let text = text.trim_start();
        let in_braces = text.strip_prefix('{').map(str::trim_start);
        if text.starts_with('/') || in_braces.is_some_and(|rest| rest.starts_with(['"', '/', '“'])) {
            return Syntax::Json;
        }
        let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or("");
        let is_table = first.starts_with('[') && first.trim_start_matches(['[', ' ']).starts_with(char::is_alphabetic);
        let is_assignment = first.split_once('=').is_some_and(|(key, _)| !key.contains(':'));
        if is_table || is_assignment { Syntax::Toml } else { Syntax::Yaml }
    }
}

impl Format {
    /// The format of a company document in a file. YAML reads JSON too.
    pub(crate) fn of_name(file: &Path) -> Format {
        if Syntax::of_name(file) == Some(Syntax::Json) { Format::Json } else { Format::Yaml }
    }

    /// The format of a request's body. A `Content-Type` that names neither format leaves it to the content.
    pub(crate) fn of_body(content_type: &str, body: &[u8]) -> Format {
        let media = content_type.split(';').next().unwrap_or_default().to_ascii_lowercase();
        let is_yaml = media.contains("yaml") || media.contains("yml");
        if !is_yaml && (media.contains("json") || Syntax::guess(body) == Syntax::Json) {
            Format::Json
        } else {
            Format::Yaml
        }
    }
}
