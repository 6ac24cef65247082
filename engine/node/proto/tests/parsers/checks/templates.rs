//! Texts with `${VAR}`, against a reader that takes one character at a time.

use nodeproto::company::Template;

/// What a variable holds here. It looks like a reference, which must not be resolved again.
fn lookup(name: &str) -> Option<String> {
    match name.as_bytes()[0] {
        b'U' => None,
        b'E' => Some(String::new()),
        _ => Some(format!("<${{{name}}}>")),
    }
}

fn template(text: &str) -> Template {
    serde_json::from_value(text.into()).unwrap()
}

fn reference(text: &str) -> Option<(&str, &str)> {
    let text = text.strip_prefix("${")?;
    let (name, rest) = text.split_at(text.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_')?);
    (!name.chars().next()?.is_ascii_digit()).then_some((name, rest.strip_prefix('}')?))
}

/// Reads the bytes as a template, and as a plain text that must survive its escaping.
pub(crate) fn check(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (mut rest, mut names, mut resolved) = (&*text, Vec::new(), String::new());
    while let Some(first) = rest.chars().next() {
        if let Some(after) = rest.strip_prefix("$${") {
            resolved.push_str("${");
            rest = after;
        } else if let Some((name, after)) = reference(rest) {
            names.push(name);
            resolved.extend(lookup(name));
            rest = after;
        } else {
            resolved.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    let read = template(&text);
    assert_eq!(read.verbatim(), text);
    assert_eq!(read.references().collect::<Vec<_>>(), names);
    let unset = names.iter().find(|name| name.starts_with(['U', 'E']));
    assert_eq!(
        read.resolve(lookup).map_err(|unset| unset.name),
        unset.map_or(Ok(resolved), |name| Err(name.to_string()))
    );

    let shown: String = names.iter().map(|name| format!("${{{name}}}")).collect();
    assert_eq!(format!("{read:?}").replace('…', ""), format!("Template({shown})"), "the rest may be a secret");
    assert_eq!(template(&text.replace("${", "$${")).resolve(lookup).unwrap(), text);
}
