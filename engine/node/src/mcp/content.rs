//! The result of a tool as a text for the model. Tests: in this file.

use serde_json::Value;

use super::message::BEGINNING;

/// The texts and links of a result, with a note for each part that a model cannot read as text.
pub(super) fn text(result: &Value) -> String {
    let parts = match &result["content"] {
        Value::Array(parts) => &parts[..],
        Value::String(text) => return text.clone(),
        _ => &[],
    };
    let mut texts: Vec<String> = parts.iter().map(part).collect();
    // A server that sends both repeats the structure in a text.
    let has_text = parts.iter().any(|part| part["type"] == "text" && part["text"] != "");
    let structure = result.get("structuredContent").filter(|_| !has_text);
    texts.extend(structure.map(|whole| whole[BEGINNING].as_str().map_or_else(|| whole.to_string(), str::to_owned)));
    texts.join("\n")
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
    fn structured_content_stands_in_for_a_missing_text() {
        let with = |content: Value| text(&json!({"content": content, "structuredContent": {"n": 7}}));
        assert_eq!(with(json!([])), r#"{"n":7}"#);
        assert_eq!(with(json!([{"type": "audio"}])), "[audio left out]\n{\"n\":7}");
        assert_eq!(with(json!([{"type": "text", "text": "seven"}])), "seven");
    }
}
