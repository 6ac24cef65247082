//! Finds every problem of a company document or a node file, without a node.
//!
//! Uses the reader of [`crate::control::document`], and the decisions of `apply` and `run`. Tests: `engine/node/tests/node/documents.rs`.

use std::collections::HashSet;
use std::path::Path;

use nodeproto::company::{self, Company, Problem};
use serde_json::Value;

use crate::control::accept::check_size;
use crate::control::document::{self, Finding, Format, Kind, Parsed, Syntax};

/// What is wrong with a file.
#[derive(Default)]
pub(crate) struct Report {
    /// `None`: the file was not read far enough to tell.
    pub(crate) kind: Option<Kind>,
    pub(crate) problems: Vec<Finding>,
    pub(crate) warnings: Vec<Finding>,
}

/// Checks the bytes of a file. `file` is `None` for standard input. Without `kind`, the content tells it.
pub(crate) fn check(bytes: &[u8], file: Option<&Path>, kind: Option<Kind>) -> Report {
    let syntax = file.and_then(Syntax::of_name).unwrap_or_else(|| Syntax::guess(bytes));
    let kind = kind.or_else(|| (syntax == Syntax::Toml).then_some(Kind::Node));
    let as_node = || {
        let parsed = document::parse(bytes, syntax, Kind::Node)?;
        let checked = crate::config::check(&parsed.value, file);
        let problems = parsed.findings(&checked.problems);
        let mut warnings = parsed.warnings(&checked.warnings);
        // A pipe or a template has another name than the node's file will have.
        if file.is_some_and(|file| Syntax::of_name(file).is_none()) {
            let rule = "`crewlet run` needs a name that ends with .toml, .yaml, .yml or .json";
            warnings.insert(0, Finding::whole(rule.to_owned()));
        }
        Ok(Report { kind: Some(Kind::Node), problems, warnings })
    };
    let report = || {
        if kind == Some(Kind::Node) {
            return as_node();
        }
        let parsed = read_company(bytes, file)?;
        match kind.or_else(|| Kind::of(&parsed.value)) {
            Some(Kind::Company) => Ok(company(&parsed)),
            Some(Kind::Node) => as_node(),
            None if parsed.value.is_null() => Err(Finding::whole("the file is empty".to_owned())),
            None => {
                let ask = "no key tells whether this is a company document or a node file; give --kind company or --kind node";
                let mut problems = parsed.findings(&[]);
                problems.retain(|finding| !finding.path.is_empty());
                problems.insert(0, Finding::whole(ask.to_owned()));
                Ok(Report { problems, ..Report::default() })
            }
        }
    };
    report().unwrap_or_else(|finding: Finding| Report { kind, problems: vec![finding], warnings: Vec::new() })
}

/// Reads a company document as every command does. `_summary` belongs to a request, and is no part of the document.
pub(crate) fn read_company(bytes: &[u8], file: Option<&Path>) -> Result<Parsed, Finding> {
    let parsed = document::parse(bytes, file.map_or(Format::Yaml, Format::of_name).into(), Kind::Company);
    let has_keys = matches!(&parsed, Ok(parsed) if parsed.value.is_object());
    if !has_keys && file.and_then(Syntax::of_name) == Some(Syntax::Toml) {
        return Err(Finding::whole("a company document is YAML or JSON; only a node file may be TOML".to_owned()));
    }
    let mut parsed = parsed?;
    parsed.value.as_object_mut().map(|entries| entries.remove("_summary"));
    Ok(parsed)
}

/// What `apply` would say about the document itself.
pub(crate) fn company(parsed: &Parsed) -> Report {
    let masks = masks(&parsed.value);
    let (mut problems, mut warnings) = match Company::read(&parsed.value) {
        Ok(company) => (Vec::new(), company.warnings().to_vec()),
        Err(problems) => (problems.all().to_vec(), Vec::new()),
    };
    let masked: HashSet<&str> = masks.iter().map(|mask| &*mask.path).collect();
    problems.retain(|problem| !masked.contains(&*problem.path));
    warnings.retain(|warning| !masked.contains(&*warning.path));
    warnings.extend(masks.iter().cloned());
    if let Err(error) = check_size(&parsed.value) {
        problems.push(Problem { path: String::new(), rule: error.to_string() });
    }
    Report { kind: Some(Kind::Company), problems: parsed.findings(&problems), warnings: parsed.warnings(&warnings) }
}

/// The places where `apply` would put a secret of the active revision.
fn masks(document: &Value) -> Vec<Problem> {
    if !company::may_have_masks(document) {
        return Vec::new();
    }
    let Err(unresolved) = company::restore(&mut document.clone(), None) else { return Vec::new() };
    let rule = "a mask; `apply` accepts it only if the active revision has a value here";
    unresolved.all().iter().map(|mask| Problem { path: mask.path.clone(), rule: rule.to_owned() }).collect()
}
