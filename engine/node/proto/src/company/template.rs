//! Texts with `${VAR}` references. They are stored verbatim and resolved where a value is used.
//!
//! `$${` stands for `${` itself. Resolved values are never stored, shown or compared. Tests: in this file.

use std::fmt;

use serde::Deserialize;

/// A text with references. Its `Debug` output hides everything but the references, because the rest may be a secret.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Template(Box<str>);

/// A variable without a value. An empty value counts as none: an empty key must not reach a provider.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("${{{name}}} is not set")]
pub struct Unset {
    /// The variable's name.
    pub name: String,
}

/// A part of a template.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part<'a> {
    Text(&'a str),
    Reference(&'a str),
    Broken,
}

impl Template {
    /// The text as it is stored. It may contain a secret.
    pub fn verbatim(&self) -> &str {
        &self.0
    }

    /// The names of its variables, in order.
    pub fn references(&self) -> impl Iterator<Item = &str> {
        references(&self.0)
    }

    /// Whether it has a variable in another syntax, such as `$NAME`, which is not resolved.
    pub fn has_foreign_reference(&self) -> bool {
        has_foreign_reference(&self.0)
    }

    /// The text with every reference replaced by what `lookup` knows. The caller keeps the result in memory only.
    ///
    /// # Errors
    /// The first variable without a value.
    pub fn resolve<V: AsRef<str>>(&self, mut lookup: impl FnMut(&str) -> Option<V>) -> Result<String, Unset> {
        let mut values = Vec::new();
        for name in self.references() {
            let value = lookup(name).filter(|value| !value.as_ref().is_empty());
            values.push(value.ok_or_else(|| Unset { name: name.to_owned() })?);
        }
        // One allocation of the right size: a text that grows would leave copies of a secret in freed memory.
        let mut text =
            String::with_capacity(self.0.len() + values.iter().map(|value| value.as_ref().len()).sum::<usize>());
        let mut values = values.iter();
        for part in parts(&self.0) {
            text.push_str(match part {
                Part::Text(literal) => literal,
                Part::Reference(_) => values.next().map_or("", AsRef::as_ref),
                Part::Broken => "${",
            });
        }
        Ok(text)
    }
}

impl fmt::Debug for Template {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Template(")?;
        for part in parts(&self.0) {
            match part {
                Part::Reference(name) => write!(f, "${{{name}}}")?,
                Part::Text(_) | Part::Broken => f.write_str("…")?,
            }
        }
        f.write_str(")")
    }
}

/// Whether `name` can stand in `${name}`. Secrets have the same names.
pub(super) fn is_variable(name: &str) -> bool {
    let begins = name.bytes().next().is_some_and(|first| !first.is_ascii_digit());
    begins && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Whether every `${` begins a reference.
pub(super) fn is_sound(text: &str) -> bool {
    !parts(text).any(|part| part == Part::Broken)
}

/// Whether a text holds no letter of a secret: references alone, or the scheme of an `Authorization` header before them.
pub(super) fn is_bare(text: &str) -> bool {
    references(text).next().is_some() && matches!(&*literals(text), "" | "Bearer " | "Basic " | "Token ")
}

/// A text without its references.
pub(super) fn literals(text: &str) -> String {
    let literal = |part| match part {
        Part::Text(text) => text,
        Part::Reference(_) => "",
        Part::Broken => "${",
    };
    parts(text).map(literal).collect()
}

pub(super) fn is_upper_case(name: &str) -> bool {
    is_variable(name) && !name.bytes().any(|byte| byte.is_ascii_lowercase())
}

/// Whether a text has a variable in the syntax of a shell or a template engine. A script for `sh -c` may have one.
pub(super) fn has_foreign_reference(text: &str) -> bool {
    let text = text.strip_prefix("Bearer ").unwrap_or(text);
    let within = |open, close| text.strip_prefix(open).and_then(|rest: &str| rest.strip_suffix(close));
    if within("{{", "}}").or_else(|| within("$(", ")")).is_some() || within("%", "%").is_some_and(is_upper_case) {
        return true;
    }
    let mut words = text.split(|letter: char| !(letter.is_ascii_alphanumeric() || matches!(letter, '_' | '$')));
    !text.contains(' ') && words.any(|word| word.strip_prefix('$').is_some_and(is_upper_case))
}

pub(super) fn references(text: &str) -> impl Iterator<Item = &str> {
    parts(text).filter_map(|part| match part {
        Part::Reference(name) => Some(name),
        Part::Text(_) | Part::Broken => None,
    })
}

fn parts(text: &str) -> impl Iterator<Item = Part<'_>> {
    let mut rest = text;
    std::iter::from_fn(move || {
        let (part, after) = match rest.find("${") {
            None if rest.is_empty() => return None,
            None => (Part::Text(rest), ""),
            // The search ends at the next `$` too. Each of many open references would read to the end of the text.
            Some(0) => match rest[2..].find(['}', '$']).map(|end| rest[2..].split_at(end)) {
                Some((name, after)) if is_variable(name) && after.starts_with('}') => {
                    (Part::Reference(name), &after[1..])
                }
                _ => (Part::Broken, &rest[2..]),
            },
            // `$${`: the first `$` is dropped, and the text goes on after the brace.
            Some(at) if rest.as_bytes()[at - 1] == b'$' => match at {
                1 => (Part::Text("${"), &rest[3..]),
                _ => (Part::Text(&rest[..at - 1]), &rest[at - 1..]),
            },
            Some(at) => (Part::Text(&rest[..at]), &rest[at..]),
        };
        rest = after;
        Some(part)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn resolve(text: &str) -> Result<String, String> {
        let lookup = |name: &str| match name {
            "KEY" => Some("k1"),
            "HOST" => Some("a${KEY}b"),
            "EMPTY" => Some(""),
            _ => None,
        };
        Template(text.into()).resolve(lookup).map_err(|unset| unset.to_string())
    }

    #[test]
    fn references_are_replaced_once_and_escapes_kept() {
        for (text, want) in [
            ("${KEY}", "k1"),
            ("Bearer ${KEY}${KEY}.", "Bearer k1k1."),
            ("${HOST}", "a${KEY}b"),
            ("$${KEY}", "${KEY}"),
            ("a$$${KEY}", "a$${KEY}"),
            ("$5 and $ and {KEY} and $KEY", "$5 and $ and {KEY} and $KEY"),
            ("é${KEY}é$${é", "ék1é${é"),
        ] {
            assert!(is_sound(text), "{text}");
            assert_eq!(resolve(text).as_deref(), Ok(want), "{text}");
        }
    }

    #[test]
    fn a_variable_without_a_value_is_named() {
        for name in ["JIRA", "EMPTY"] {
            assert_eq!(resolve(&format!("a${{KEY}}${{{name}}}")), Err(format!("${{{name}}} is not set")));
        }
    }

    #[test]
    fn a_reference_without_a_name_is_broken() {
        for text in ["${", "${}", "${A", "${1}", "${A-B}", "${ A}", "a${é}", "$${A}${"] {
            assert!(!is_sound(text), "{text}");
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "this crate has no clock, and the test compares two times")]
    fn open_references_cost_as_much_as_closed_ones() {
        let cost = |one: &str| {
            let text = one.repeat(200_000);
            let once = |_| {
                let began = std::time::Instant::now();
                assert_eq!(parts(&text).filter(|part| !matches!(part, Part::Text(_))).count(), 200_000);
                began.elapsed()
            };
            (0..3).map(once).min().unwrap()
        };
        assert!(cost("${AB") < 20 * cost("${A}"));
    }

    #[test]
    fn debug_output_shows_references_only() {
        let template = Template("Bearer TOK_SECRET123 ${KEY}".into());
        assert_eq!(format!("{template:?}"), "Template(…${KEY})");
    }

    #[test]
    fn only_references_are_bare() {
        for (text, bare) in [
            ("${A}", true),
            ("${A}${B}", true),
            ("Bearer ${A}", true),
            ("Bearer abc", false),
            ("x${A}", false),
            ("Bearer ", false),
            ("", false),
            ("$${A}", false),
        ] {
            assert_eq!(is_bare(text), bare, "{text}");
        }
    }

    proptest! {
        #[test]
        fn any_text_is_read_whole(text in "[$\\{\\}Aé1 ]{0,12}") {
            let length: usize = parts(&text).map(|part| match part {
                Part::Text(literal) => literal.len(),
                Part::Reference(name) => name.len() + 3,
                Part::Broken => 2,
            }).sum();
            let escapes = parts(&text).filter(|part| *part == Part::Text("${")).count();
            prop_assert_eq!(length + escapes, text.len());
        }
    }
}
