//! What is wrong with a document: every broken rule with its path.
//!
//! No text quotes a value, because a misplaced value may be a secret. Tests: in this file.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How many problems a reply or a message carries.
pub(super) const SHOWN_MAX: usize = 100;

/// One broken rule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Problem {
    /// Where it is, as in `roles.ada.budget.day` or `providers.main.api_keys[0]`. Empty for the document itself.
    pub path: String,
    /// What the value has to be.
    pub rule: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = if self.path.is_empty() { "the document" } else { &self.path };
        write!(f, "{path}: {}", self.rule)
    }
}

/// All broken rules of a document, sorted by path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{}", join(&self.shown()))]
pub struct Problems(Vec<Problem>);

impl Problems {
    /// `None` when there is no problem.
    pub fn some(mut problems: Vec<Problem>) -> Option<Problems> {
        problems.sort();
        problems.dedup();
        (!problems.is_empty()).then_some(Problems(problems))
    }

    /// Every problem. There is at least one.
    pub fn all(&self) -> &[Problem] {
        &self.0
    }

    /// The problems for a reply: the first hundred, and then one that counts the others.
    pub fn shown(&self) -> Vec<Problem> {
        let more = self.0.len().saturating_sub(SHOWN_MAX);
        let rest = (more > 0).then(|| At::Root.problem(format!("{more} more problems are not shown")));
        self.0.iter().take(SHOWN_MAX).cloned().chain(rest).collect()
    }
}

fn join(problems: &[Problem]) -> String {
    let lines: Vec<String> = problems.iter().map(Problem::to_string).collect();
    lines.join("\n")
}

/// A place in a document. It becomes text only when something is wrong there.
#[derive(Clone, Copy, Debug)]
pub(crate) enum At<'a> {
    Root,
    Key(&'a At<'a>, &'a str),
    Item(&'a At<'a>, usize),
}

impl<'a> At<'a> {
    pub(crate) fn key(&'a self, key: &'a str) -> At<'a> {
        At::Key(self, key)
    }

    pub(crate) fn item(&'a self, index: usize) -> At<'a> {
        At::Item(self, index)
    }

    pub(crate) fn problem(&self, rule: impl Into<String>) -> Problem {
        Problem { path: self.to_string(), rule: rule.into() }
    }
}

impl fmt::Display for At<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            At::Root => Ok(()),
            At::Item(parent, index) => write!(f, "{parent}[{index}]"),
            At::Key(parent, key) => {
                let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
                let dot = if matches!(parent, At::Root) { "" } else { "." };
                // A huge key would be copied into the path of every problem below it.
                match (1..=256).contains(&key.len()) && key.bytes().all(is_plain) {
                    true => write!(f, "{parent}{dot}{key}"),
                    false => write!(f, "{parent}[{:?}]", coordproto::key::shortened(key)),
                }
            }
        }
    }
}

/// The known name that `given` is probably a slip of.
pub fn nearest<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // A longer name than any known one costs time and is no slip.
    let given = given.get(..given.len().min(64)).unwrap_or_default().to_lowercase();
    let distance = |name: &str| strsim::damerau_levenshtein(&given, &name.to_lowercase());
    let close = known.into_iter().map(|name| (distance(name), name));
    let slip = |(distance, name): &(usize, &str)| *distance <= 1 + name.len().min(given.len()) / 4;
    close.filter(slip).min_by_key(|(distance, _)| *distance).map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_quotes_only_unusual_keys() {
        let roles = At::Root.key("roles");
        let ada = roles.key("ada-2");
        assert_eq!(ada.key("keys").item(3).to_string(), "roles.ada-2.keys[3]");
        assert_eq!(roles.key("a.b\n").to_string(), r#"roles["a.b\n"]"#);
        assert_eq!(At::Root.key("").to_string(), r#"[""]"#);
        assert_eq!(At::Root.problem("missing").to_string(), "the document: missing");
    }

    #[test]
    fn the_nearest_name_is_a_slip_away() {
        let known = ["time_zone", "budget", "roles", "providers"];
        for (given, want) in [
            ("timezone", Some("time_zone")),
            ("Roles", Some("roles")),
            ("role", Some("roles")),
            ("buget", Some("budget")),
            ("porviders", Some("providers")),
            ("webhooks", None),
            ("", None),
            (&"é".repeat(500), None),
        ] {
            assert_eq!(nearest(given, known), want, "{given}");
        }
    }

    #[test]
    fn problems_are_sorted_and_each_is_there_once() {
        let problem = |path: &str| Problem { path: path.into(), rule: "missing".into() };
        assert_eq!(Problems::some(vec![]), None);
        let problems = Problems::some(vec![problem("b"), problem("a"), problem("b")]).unwrap();
        assert_eq!(problems.to_string(), "a: missing\nb: missing");
    }
}
