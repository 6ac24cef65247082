//! Finds the line and the column of a problem.
//!
//! A problem stands at its key. One about a missing key stands at the nearest key above. Tests: `engine/node/tests/node/documents.rs`.

use std::collections::HashMap;
use std::fmt::{self, Write};

use nodeproto::company::Problem;
use nodeproto::expected::push_key;
use serde::Serialize;

use super::tree::{Flaw, Id, Tree, View};

/// How many beginnings of a path are looked up. A path may end with a long value.
const CUTS_MAX: usize = 256;

/// A problem with its place in the text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Finding {
    /// From 1.
    pub(crate) line: usize,
    /// In characters, from 1.
    pub(crate) column: usize,
    /// As in [`Problem`]. Empty for an error of syntax.
    pub(crate) path: String,
    pub(crate) rule: String,
    /// Whether a limit on the size is hit.
    #[serde(skip)]
    pub(crate) too_large: bool,
}

impl Finding {
    /// A finding about the whole text.
    pub(crate) fn whole(rule: String) -> Finding {
        Finding { line: 1, column: 1, path: String::new(), rule, too_large: false }
    }

    /// The form that editors and CI systems parse.
    pub(crate) fn in_file(&self, file: &str, is_warning: bool) -> String {
        let level = if is_warning { "warning: " } else { "" };
        format!("{file}:{}:{}: {level}{}", self.line, self.column, self.problem())
    }

    fn problem(&self) -> String {
        if self.path.is_empty() { self.rule.clone() } else { format!("{}: {}", self.path, self.rule) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}: {}", self.line, self.column, self.problem())
    }
}

/// The flaws in the order of the text, which is read once.
pub(super) fn findings(text: &str, mut flaws: Vec<Flaw>) -> Vec<Finding> {
    flaws.sort_by_key(|flaw| flaw.at);
    let mut read = 0;
    let mut line = 1;
    let mut column = 1;
    let place = |Flaw { at, path, rule, too_large }| {
        let at = text.floor_char_boundary(at);
        for letter in text[read..at].chars() {
            (line, column) = if letter == '\n' { (line + 1, 1) } else { (line, column + 1) };
        }
        read = at;
        Finding { line, column, path, rule, too_large }
    };
    flaws.into_iter().map(place).collect()
}

/// Each problem at its byte, and whether the text has its whole path.
pub(super) fn locate(tree: &Tree, problems: &[Problem]) -> Vec<(Flaw, bool)> {
    let mut wanted: HashMap<&str, Option<usize>> =
        problems.iter().flat_map(|problem| beginnings(&problem.path)).map(|path| (path, None)).collect();
    if let Some(root) = tree.root.filter(|_| !problems.is_empty()) {
        visit(tree, root, &mut String::new(), &mut wanted);
    }
    let locate = |Problem { path, rule }: &Problem| {
        let found = beginnings(path).filter_map(|begin| Some((begin, wanted[begin]?))).last();
        let at = found.map(|(_, at)| at).or_else(|| tree.root.map(|root| tree.at(root))).unwrap_or(0);
        let is_whole = found.is_some_and(|(begin, _)| !path[begin.len()..].starts_with(['.', '[']));
        (Flaw { path: path.clone(), ..Flaw::new(at, rule.clone()) }, is_whole)
    };
    problems.iter().map(locate).collect()
}

fn beginnings(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices(['.', '[', ' ']).take(CUTS_MAX).map(|(at, _)| &path[..at]).chain([path])
}

fn visit(tree: &Tree, id: Id, path: &mut String, wanted: &mut HashMap<&str, Option<usize>>) {
    let length = path.len();
    let mut enter = |path: &mut String, named: Id, value: Id| {
        if let Some(place) = wanted.get_mut(path.as_str()) {
            *place = Some(tree.at(named));
            visit(tree, value, path, wanted);
        }
        path.truncate(length);
    };
    match tree.view(id) {
        View::Scalar(..) => {}
        View::List(items) => {
            for (index, item) in items.iter().enumerate() {
                write!(path, "[{index}]").expect("a string takes any text");
                enter(path, *item, *item);
            }
        }
        View::Map(entries) => {
            for (key, value) in entries {
                push_key(path, tree.key(*key));
                enter(path, *key, *value);
            }
        }
    }
}
