//! Builds the tree of a TOML text.
//!
//! Uses the spanned tree of `toml`. Tests: `engine/node/tests/node/documents.rs`.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::mend;
use super::tree::{Builder, Flaw, Style};

pub(super) fn build(text: &str) -> Result<Builder, Flaw> {
    // The error's own text quotes the line, which may hold a secret.
    let root = DeTable::parse(text)
        .map_err(|error| mend::toml(text, error.span().map_or(0, |span| span.start), error.message()))?;
    let mut builder = Builder::default();
    table(&mut builder, text, 0, root.get_ref())?;
    Ok(builder)
}

fn table(builder: &mut Builder, text: &str, at: usize, entries: &DeTable<'_>) -> Result<(), Flaw> {
    builder.begin(at, true)?;
    for (key, entry) in entries {
        builder.scalar(key.span().start, key.get_ref(), Style::Quoted)?;
        value(builder, text, entry)?;
    }
    builder.end().map(drop)
}

fn value(builder: &mut Builder, text: &str, spanned: &Spanned<DeValue<'_>>) -> Result<(), Flaw> {
    let at = spanned.span().start;
    match spanned.get_ref() {
        DeValue::Table(entries) => table(builder, text, at, entries),
        DeValue::Array(items) => {
            builder.begin(at, false)?;
            items.iter().try_for_each(|item| value(builder, text, item))?;
            builder.end().map(drop)
        }
        DeValue::String(string) => builder.scalar(at, string, Style::Quoted).map(drop),
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) => {
            builder.scalar(at, &text[spanned.span()], Style::Literal).map(drop)
        }
    }
}
