//! How the text of a company document becomes a value, and `crewlet check`. No test here needs a node.

mod check;
mod errors;
mod limits;
mod saved;
mod values;

use crewlet::control::document::{Format, read};
use nodeproto::company::Company;
use serde_json::{Value, json};

fn yaml(text: &str) -> Value {
    read(text.as_bytes(), Format::Yaml).unwrap_or_else(|error| panic!("{error}"))
}

fn refusal(text: &str, format: Format) -> String {
    match read(text.as_bytes(), format) {
        Ok(_) => panic!("accepted: {}", &text[..text.floor_char_boundary(200)]),
        Err(error) => error.to_string(),
    }
}

/// As PowerShell's `>` writes a file.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}
