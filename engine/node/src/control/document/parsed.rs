//! The one way from the bytes of a file to its value, and from a problem of that value back to its line.
//!
//! Uses [`coordproto::input`] to decode, and the parts beside this file. Tests: `engine/node/tests/node/documents.rs`.

use std::collections::HashSet;

use coordproto::input;
use nodeproto::company::Problem;
use nodeproto::expected::{self, Expected};
use serde_json::{Map, Value};

use super::places::{self, Finding};
use super::tree::{Builder, Flaw, Tree};
use super::{DUPLICATE, Syntax, TEXT_BYTES_MAX, from_json, from_toml, from_yaml, typing};

/// Which table of fields a text follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Company,
    Node,
}

impl Kind {
    /// The kind that knows more of the keys at the root.
    pub(crate) fn of(value: &Value) -> Option<Kind> {
        let keys = value.as_object()?.keys();
        let known = |kind: Kind| {
            let is_known = |key: &&String| {
                !matches!(kind.expected().key(key).kind(), expected::Kind::Unknown | expected::Kind::Note)
            };
            keys.clone().filter(is_known).count()
        };
        let company = known(Kind::Company);
        let node = known(Kind::Node);
        (company != node).then_some(if company > node { Kind::Company } else { Kind::Node })
    }

    fn expected(self) -> Expected {
        match self {
            Kind::Company => Expected::company(),
            Kind::Node => Expected::node_file(),
        }
    }
}

/// A text whose syntax is sound. Its value counts only if [`Parsed::findings`] is empty.
pub(crate) struct Parsed {
    pub(crate) value: Value,
    /// Whether the text is empty, or has a duplicate key or an unknown tag.
    pub(crate) is_malformed: bool,
    text: String,
    tree: Tree,
    flaws: Vec<Flaw>,
    warnings: Vec<Flaw>,
}

/// Reads a text. `$schema` at the root is for editors, and is dropped.
///
/// # Errors
/// The first place that breaks the encoding, the syntax or a limit.
pub(crate) fn parse(bytes: &[u8], syntax: Syntax, kind: Kind) -> Result<Parsed, Finding> {
    if bytes.len() > TEXT_BYTES_MAX {
        let [size, limit] = [bytes.len(), TEXT_BYTES_MAX].map(|size| input::bytes(size as u64));
        return Err(Finding {
            too_large: true,
            ..Finding::whole(format!("the text has {size}, and the limit is {limit}"))
        });
    }
    let text = input::text(bytes).map_err(|unreadable| Finding {
        line: unreadable.line,
        column: unreadable.column,
        ..Finding::whole(unreadable.cause.to_owned())
    })?;
    // YAML takes a lone CR for a newline. The other formats, and the line numbers of findings, do not.
    if let Some(at) = text.find('\r') {
        let flaw = Flaw::new(at, "a CR without LF; save the file with LF or CRLF as line ends");
        return Err(places::findings(&text, vec![flaw]).remove(0));
    }
    // A failed export leaves an empty file. With the defaults, a member would start as a fleet of its own.
    let empty_node_file = || Finding::whole("the node file is empty; for the defaults, name no file".to_owned());
    if kind == Kind::Node && text.trim().is_empty() {
        return Err(empty_node_file());
    }
    let built = match syntax {
        Syntax::Json => from_json::build(&text),
        Syntax::Yaml => from_yaml::build(&text),
        Syntax::Toml => from_toml::build(&text),
    };
    let Builder { tree, mut flaws, .. } = built.map_err(|mut flaw| {
        if flaw.too_large && (kind, syntax) == (Kind::Company, Syntax::Yaml) && text.contains("instructions") {
            flaw.rule += ". State shared instructions once, under templates.NAME, and give each seat template: NAME";
        }
        places::findings(&text, vec![flaw]).remove(0)
    })?;
    let is_malformed = !flaws.is_empty() || tree.root.is_none();
    let typing::Typed { mut value, flaws: unclear, warnings } = typing::value(&tree, &kind.expected());
    flaws.extend(unclear);
    let has_no_key = value.is_null() || value.as_object().is_some_and(Map::is_empty);
    if kind == Kind::Node && has_no_key && flaws.is_empty() {
        return Err(empty_node_file());
    }
    match &mut value {
        Value::Object(entries) => drop(entries.remove("$schema")),
        Value::Null if kind == Kind::Node => value = Map::new().into(),
        Value::Null => flaws.push(Flaw::new(0, "the document is empty; it needs at least a name")),
        _ => {}
    }
    Ok(Parsed { value, is_malformed, text: text.into_owned(), tree, flaws, warnings })
}

impl Parsed {
    /// The reader's problems and these, in the order of the text. Where both have one, the reader's names the cause.
    pub(crate) fn findings(&self, problems: &[Problem]) -> Vec<Finding> {
        self.merged(&self.flaws, problems)
    }

    /// Every one of these problems with its place, sorted by path.
    pub(crate) fn places(&self, problems: &[Problem]) -> Vec<Finding> {
        let flaws = places::locate(&self.tree, problems).into_iter().map(|(flaw, _)| flaw);
        let mut findings = places::findings(&self.text, flaws.collect());
        // A problem of the whole document, such as the count of further problems, comes last.
        findings.sort_by_cached_key(|finding| (finding.path.is_empty(), finding.path.clone()));
        findings
    }

    /// The reader's warnings and these, in the order of the text.
    pub(crate) fn warnings(&self, warnings: &[Problem]) -> Vec<Finding> {
        self.merged(&self.warnings, warnings)
    }

    /// A mistake in an anchor shows at the path of each alias. It is one finding, under its first path.
    fn merged(&self, own: &[Flaw], problems: &[Problem]) -> Vec<Finding> {
        let causes = || own.iter().filter(|flaw| flaw.rule != DUPLICATE);
        let bytes: HashSet<usize> = causes().map(|flaw| flaw.at).collect();
        let paths: HashSet<&str> = causes().map(|flaw| &*flaw.path).collect();
        let others = places::locate(&self.tree, problems).into_iter().filter(|(flaw, is_whole)| {
            // A node file's problem adds the value to its path.
            let path = flaw.path.split(" = ").next().unwrap_or_default();
            !(*is_whole && bytes.contains(&flaw.at) || paths.contains(path))
        });
        let mut seen = HashSet::new();
        let all = own.iter().map(|flaw| (flaw.clone(), true)).chain(others);
        let once = all.filter(|(flaw, is_whole)| !is_whole || seen.insert((flaw.at, flaw.rule.clone())));
        places::findings(&self.text, once.map(|(flaw, _)| flaw).collect())
    }
}
