//! Builds the tree of a YAML text from the parser's events.
//!
//! Uses the parser below `serde-saphyr`, and `mend` for its errors. Tests: `engine/node/tests/node/documents.rs`.

use std::collections::HashMap;

use serde_saphyr::granit_parser::{Event, Marker, Parser, Span, Tag};

use super::mend;
use super::tree::{Builder, Flaw, Id, Style};

/// The namespace of the tags that begin with `!!`.
const STANDARD: &str = "tag:yaml.org,2002:";

pub(super) fn build(text: &str) -> Result<Builder, Flaw> {
    let mut builder = Builder::default();
    let mut anchors: HashMap<usize, Id> = HashMap::new();
    // The anchors of the lists and objects that have not ended. 0 stands for no anchor.
    let mut open = Vec::new();
    let mut content = None;
    let mut began = 0;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| mend::yaml(text, offset(error.marker()), error.kind()))?;
        let at = offset(&span.start);
        let is_map = matches!(event, Event::MappingStart { .. });
        let (anchor, id) = match event {
            Event::Scalar { value, style, anchor_id, tag, .. } => {
                // The parser spells a value that is left out as `~`.
                let value = if style.is_omitted() { "" } else { &*value };
                let style = if style.is_plain() { Style::Plain } else { Style::Quoted };
                let id = match tag {
                    None => builder.scalar(at, value, style)?,
                    Some(tag) => tagged(&mut builder, &span, &tag, value)?,
                };
                if style == Style::Plain && text.get(offset(&span.end)..).is_some_and(begins_with_hash_word) {
                    builder.tree.before_hash.push(id);
                }
                (anchor_id, id)
            }
            Event::SequenceStart { anchor_id, tag, .. } | Event::MappingStart { anchor_id, tag, .. } => {
                let fitting = if is_map { "map" } else { "seq" };
                if let Some(tag) = tag.filter(|tag| tag.core_suffix() != Some(fitting) && tag.original() != "!") {
                    builder.flaw(tag_offset(&span), unknown(&tag, true))?;
                }
                builder.begin(at, is_map)?;
                open.push(anchor_id);
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => (open.pop().unwrap_or(0), builder.end()?),
            Event::Alias { anchor_id, .. } => {
                let inside = || Flaw::new(at, "the alias stands inside its own anchor; move it out");
                builder.add(*anchors.get(&anchor_id).ok_or_else(inside)?, at)?;
                continue;
            }
            Event::DocumentStart { .. } => {
                began = at;
                continue;
            }
            // A `---` at either end of the text makes an empty document.
            Event::DocumentEnd { .. } => {
                let root = builder.tree.root.take().filter(|root| !builder.tree.is_null(*root));
                if root.is_some() && content.is_some() {
                    return Err(Flaw::new(began, "a second document begins here; a file holds one, so remove the ---"));
                }
                content = content.or(root);
                continue;
            }
            _ => continue,
        };
        if anchor != 0 {
            anchors.insert(anchor, id);
        }
    }
    builder.tree.root = content;
    Ok(builder)
}

/// A comment that is meant as one has a space after its `#`, or stands apart. The colon is that of a key.
fn begins_with_hash_word(rest: &str) -> bool {
    let comment = rest.strip_prefix(':').unwrap_or(rest).strip_prefix(" #");
    comment.is_some_and(|comment| comment.starts_with(|first: char| !first.is_whitespace() && first != '#'))
}

fn tagged(builder: &mut Builder, span: &Span, tag: &Tag, value: &str) -> Result<Id, Flaw> {
    let at = offset(&span.start);
    match tag.suffix_in_namespace(STANDARD).as_deref() {
        Some("int" | "float" | "bool" | "null" | "merge") => return builder.scalar(at, value.trim(), Style::Plain),
        Some("str" | "timestamp") => {}
        Some("binary") => {
            let decoded = base64_simd::forgiving_decode_to_vec(value.as_bytes()).ok();
            match decoded.and_then(|bytes| String::from_utf8(bytes).ok()) {
                Some(text) => return builder.scalar(at, &text, Style::Quoted),
                None => builder.flaw(at, "!!binary takes a UTF-8 text in base64".to_owned())?,
            }
        }
        _ if tag.original() == "!" => {}
        _ => builder.flaw(tag_offset(span), unknown(tag, !value.is_empty()))?,
    }
    builder.scalar(at, value, Style::Quoted)
}

/// A password that begins with `!` parses as a tag without a value. So only a word before a value is quoted.
fn unknown(tag: &Tag, has_value: bool) -> String {
    let name = tag.original();
    let is_word = name.len() <= 40 && name.bytes().all(|byte| byte.is_ascii_alphabetic() || b"!_-/:.".contains(&byte));
    let tag = if has_value && is_word { format!("the tag {name}") } else { "a tag".to_owned() };
    format!(
        "{tag} is not supported; write the value itself or ${{NAME}} for a secret, and quote a text that begins with !"
    )
}

fn tag_offset(span: &Span) -> usize {
    offset(&span.tag_start().unwrap_or(span.start))
}

/// The parser knows the bytes of a text in memory.
fn offset(marker: &Marker) -> usize {
    marker.byte_offset().unwrap_or_else(|| marker.index())
}
