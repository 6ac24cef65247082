//! The result of a tool as a text for the model. Tests: in this file.

use serde_json::Value;

use crate::message::BEGINNING;

/// The longest result that the model reads. A longer one would fill its context.
pub const RESULT_BYTES_MAX: usize = 64 << 10;

/// The texts and links of a result, with a note for each part that a model cannot read as text.
pub(crate) fn text(result: &Value) -> String {
    let parts = match &result["content"] {
        Value::Array(parts) => &parts[..],
        Value::String(text) => return text.clone(),
        _ => &[],
    };
    let mut texts: Vec<String> = parts.iter().map(part).collect();
    let structure = result.get("structuredContent").filter(|it| !is_repeated(it, &texts) && !begins_as_copy(it, parts));
    texts.extend(structure.map(|whole| whole[BEGINNING].as_str().map_or_else(|| whole.to_string(), str::to_owned)));
    texts.join("\n")
}

/// Whether the texts already say what the structure has. Python's SDK puts a plain value or a list under the key `result`.
/// The official filesystem server puts its text or its parts under `content`.
fn is_repeated(structure: &Value, texts: &[String]) -> bool {
    let says = |text: &String, value: &Value| {
        // The model reads only the beginning of a long text, and its parsed form takes many times its size.
        value == text
            || text.len() > RESULT_BYTES_MAX
            || serde_json::from_str::<Value>(text).is_ok_and(|read| read == *value)
    };
    let wrapped = structure.as_object().filter(|members| members.len() == 1);
    let wrapped = wrapped.and_then(|members| members.get("result").or_else(|| members.get("content")));
    let items = wrapped.and_then(Value::as_array).filter(|items| !items.is_empty() && items.len() == texts.len());
    texts
        .iter()
        .any(|text| structure.is_null() || says(text, structure) || wrapped.is_some_and(|value| says(text, value)))
        || items.is_some_and(|items| texts.iter().zip(items).all(|(text, item)| says(text, item)))
        || items.is_some_and(|items| {
            structure["content"].is_array() && texts.iter().zip(items).all(|(text, item)| *text == part(item))
        })
}

/// Whether a structure of which only the beginning was kept copies the only part. For an image, the rest is base64.
fn begins_as_copy(structure: &Value, parts: &[Value]) -> bool {
    let copy = structure[BEGINNING].as_str().and_then(|beginning| beginning.strip_prefix(r#"{"content":"#));
    let (Some(copy), [only]) = (copy, parts) else { return false };
    match only.get("text") {
        // The cut may have split a character.
        Some(text) => text.to_string().starts_with(copy.trim_end_matches(char::REPLACEMENT_CHARACTER)),
        None => copy.starts_with(&format!(r#"[{{"type":{},"#, only["type"])),
    }
}

fn part(part: &Value) -> String {
    let about = |of: &Value, keys: &[&str]| {
        let facts: Vec<&str> = keys.iter().filter_map(|key| of[key].as_str()).collect();
        if facts.is_empty() { String::new() } else { format!(": {}", facts.join(", ")) }
    };
    let resource = &part["resource"];
    match (part["type"].as_str(), part["text"].as_str(), resource["text"].as_str()) {
        (Some("text"), Some(text), _) => text.to_owned(),
        (Some("resource"), _, Some(text)) => format!("[resource{}]\n{text}", about(resource, &["uri", "mimeType"])),
        (Some("resource"), ..) => format!("[binary resource left out{}]", about(resource, &["uri", "mimeType"])),
        (Some("resource_link"), ..) => format!("[link{}]", about(part, &["uri", "name", "mimeType", "description"])),
        (kind, ..) => format!("[{} left out{}]", kind.unwrap_or("part"), about(part, &["mimeType"])),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn structured_content_follows_unless_a_text_repeats_it() {
        let with = |content: Value| text(&json!({"content": content, "structuredContent": {"n": 7}}));
        assert_eq!(with(json!([])), r#"{"n":7}"#);
        assert_eq!(with(json!([{"type": "audio"}])), "[audio left out]\n{\"n\":7}");
        assert_eq!(with(json!([{"type": "text", "text": "seven"}])), "seven\n{\"n\":7}");
        for (texts, structure) in [
            (&["{\n  \"n\": 7\n}"][..], json!({"n": 7})),
            (&["seven"], json!({"result": "seven"})),
            (&["7", "a"], json!({"result": [7, "a"]})),
            (&["seven"], Value::Null),
        ] {
            let content = Value::from_iter(texts.iter().map(|text| json!({"type": "text", "text": text})));
            assert_eq!(text(&json!({"content": content, "structuredContent": structure})), texts.join("\n"));
        }
    }
}
