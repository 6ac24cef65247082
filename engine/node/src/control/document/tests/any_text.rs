//! Any text as a company document or a node file. `tests/fuzz` runs this check too.

use coordproto::input;
use nodeproto::company::Company;
use serde_json::Value;

use crate::control::document::{Finding, Kind, Syntax, parse};

/// Reads a letter that chooses the syntax and the kind, and then the text.
pub(crate) fn check(bytes: &[u8]) {
    let Some((choice, bytes)) = bytes.split_first() else { return };
    let (syntax, kind) = match choice {
        b'j' => (Syntax::Json, Kind::Company),
        b't' => (Syntax::Toml, Kind::Node),
        b'n' => (Syntax::guess(bytes), Kind::Node),
        _ => (Syntax::Yaml, Kind::Company),
    };
    let (value, findings) = read(bytes, syntax, kind);
    let Ok(text) = input::text(bytes) else { return assert!(value.is_none()) };
    for finding in &findings {
        let line = text.split('\n').nth(finding.line - 1).unwrap_or_else(|| panic!("no such line: {finding}"));
        assert!((1..=line.chars().count() + 1).contains(&finding.column) && !finding.rule.is_empty(), "{finding}");
    }

    let of_windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let of_windows: Vec<u8> = of_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let is_accepted = findings.is_empty();
    assert_eq!(read(&of_windows, syntax, kind), (value.clone(), findings));

    let Some(value) = value.filter(|_| is_accepted && kind == Kind::Company) else { return };
    assert_eq!(read(value.to_string().as_bytes(), Syntax::Json, kind), (Some(value.clone()), Vec::new()), "an export");
    if syntax == Syntax::Json {
        let mut plain: Value = serde_json::from_str(&text).unwrap();
        plain.as_object_mut().unwrap().remove("$schema");
        assert_same_tree(&value, &plain);
    }
}

/// The value if the syntax is sound, and all that is wrong.
fn read(bytes: &[u8], syntax: Syntax, kind: Kind) -> (Option<Value>, Vec<Finding>) {
    let parsed = match parse(bytes, syntax, kind) {
        Ok(parsed) => parsed,
        Err(finding) => return (None, vec![finding]),
    };
    let findings = match (kind == Kind::Company).then(|| Company::read(&parsed.value)) {
        Some(Err(problems)) => parsed.findings(problems.all()),
        Some(Ok(_)) | None => parsed.findings(&[]),
    };
    (Some(parsed.value), findings)
}

/// A field may give its scalar another type. Nothing else differs from what `serde_json` reads.
fn assert_same_tree(ours: &Value, plain: &Value) {
    match (ours, plain) {
        (Value::Object(ours), Value::Object(plain)) => {
            assert!(ours.keys().eq(plain.keys()));
            ours.values().zip(plain.values()).for_each(|(ours, plain)| assert_same_tree(ours, plain));
        }
        (Value::Array(ours), Value::Array(plain)) => {
            assert_eq!(ours.len(), plain.len());
            ours.iter().zip(plain).for_each(|(ours, plain)| assert_same_tree(ours, plain));
        }
        (Value::Number(ours), Value::Number(plain)) => assert_eq!(ours.as_f64(), plain.as_f64()),
        (Value::String(typed), Value::Number(_) | Value::Bool(_)) => {
            assert_eq!(typed.parse::<Value>().unwrap(), *plain)
        }
        (Value::Number(_) | Value::Bool(_), Value::String(_)) => {}
        _ => assert_eq!(ours, plain),
    }
}

#[test]
fn any_text_is_read_alike_or_refused_at_a_place() {
    crate::mutants::run(include_str!("seeds/documents.txt"), 1_000, check);
}
