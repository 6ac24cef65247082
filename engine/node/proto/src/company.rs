//! The company document: its fields, its rules, and the changes between two of them.
//!
//! Pure: the caller reads JSON or YAML, and keeps the sealed bytes of a revision as they are. Tests: `company/tests.rs`.
//!
//! One table in `company/fields.rs` describes every field. The reader, the schema, the list of references and the redaction
//! follow it, so they cannot disagree about a field.

use serde_json::Value;

mod cron;
mod document;
pub(crate) mod fields;
pub(crate) mod format;
mod harmless;
mod ignore;
mod limits;
mod new_document;
mod plan;
mod preview;
pub(crate) mod problem;
mod redact;
mod requests;
mod reservations;
mod rules;
pub(crate) mod schema;
pub(crate) mod shape;
mod sound;
mod template;
#[cfg(test)]
pub(crate) mod tests;
mod warnings;

pub use cron::Times;
pub use document::{
    Company, Integration, KeySource, McpServer, OwnServer, PreviousSecret, Provider, Register, Role, Schedule, Scheme,
};
pub use ignore::is_own_slack_post;
pub use plan::{BudgetChange, Change, ChildChange, Plan, REMOVED_PERCENT_MAX, SeatMove, plan};
pub use preview::{FieldChange, Preview};
pub use problem::{Problem, Problems, nearest};
pub use redact::{may_have_masks, redact, redact_both, restore};
pub use schema::schema;
pub use template::{Template, Unset};

use problem::At;
use shape::{Shape, Unknown};

/// The newest version of the document that this build knows. A new field raises it.
pub const VERSION: u32 = 5;

/// Reads a schedule's pattern as [`Company::read`] does. `None` for a pattern that it refuses.
pub fn cron(pattern: &str) -> Option<croner::Cron> {
    cron::read(pattern)
}

impl Company {
    /// Reads a document that an operator wrote. An unknown key is a problem, and so is an exceeded limit.
    ///
    /// # Errors
    /// All problems at once.
    pub fn read(value: &Value) -> Result<Company, Problems> {
        read(value, Unknown::Refuse)
    }

    /// Reads a document that the fleet has activated. A newer build may have written it, so unknown keys are ignored.
    /// An older build may have written it, so no limit applies.
    ///
    /// # Errors
    /// All problems at once.
    pub fn adopt(value: &Value) -> Result<Company, Problems> {
        read(value, Unknown::Ignore)
    }
}

/// The lowest document version that knows every field of a document which [`Company::read`] accepts.
pub fn version(value: &Value) -> u32 {
    version_of(&fields::COMPANY, value)
}

fn read(value: &Value, unknown: Unknown) -> Result<Company, Problems> {
    let mut problems = Vec::new();
    let is_small = unknown == Unknown::Ignore || limits::check(value, &mut problems);
    let sound = is_small.then(|| sound::parts(&fields::COMPANY, value, unknown, &mut problems)).flatten();
    if let Some(sound) = sound.as_deref() {
        match Company::typed(sound) {
            Ok(mut company) => {
                rules::check(&company, &mut problems);
                requests::check(&company, &mut problems);
                reservations::check(&company, &mut problems);
                if unknown == Unknown::Refuse {
                    new_document::check(&company, sound, &mut problems);
                }
                if problems.is_empty() {
                    company.warnings = warnings::of(&company, sound);
                    collect(&fields::COMPANY, sound, &At::Root, &mut company);
                    return Ok(company);
                }
            }
            // The decoder's text could quote a secret.
            Err(_) => problems.push(At::Root.problem("this build cannot read it")),
        }
    }
    warnings::explain_templates(value, &mut problems);
    Err(Problems::some(problems).expect("a document that was not returned has a problem"))
}

/// Collects the references.
fn collect(shape: &Shape, value: &Value, at: &At, company: &mut Company) {
    if let (Shape::Text(format::Format::Template | format::Format::UrlTemplate), Value::String(text)) = (shape, value) {
        for name in template::references(text) {
            let path = at.to_string();
            let paths = company.references.entry(name.to_owned()).or_default();
            if paths.last() != Some(&path) {
                paths.push(path);
            }
        }
    }
    each_part(shape, value, at, &mut |part, value, _, at| collect(part, value, at, company));
}

fn version_of(shape: &Shape, value: &Value) -> u32 {
    let mut version = 1;
    if let (Shape::Fields(fields), Value::Object(entries)) = (shape, value) {
        let used = fields.iter().filter(|field| entries.contains_key(field.name));
        version = used.map(|field| field.since).fold(version, u32::max);
    }
    each_part(shape, value, &At::Root, &mut |part, value, _, _| version = version.max(version_of(part, value)));
    version
}

/// Calls `each` for the known parts directly below a value, and says whether they are secrets.
pub(crate) fn each_part(shape: &Shape, value: &Value, at: &At, each: &mut dyn FnMut(&Shape, &Value, bool, &At)) {
    match (shape, value) {
        (Shape::List(of), Value::Array(items)) => {
            items.iter().enumerate().for_each(|(index, item)| each(of, item, false, &at.item(index)));
        }
        (Shape::Named(_, of), Value::Object(entries)) => {
            entries.iter().for_each(|(name, entry)| each(of, entry, false, &at.key(name)));
        }
        (Shape::Fields(fields), Value::Object(entries)) => {
            for field in *fields {
                if let Some(value) = entries.get(field.name) {
                    each(&field.shape, value, field.secret, &at.key(field.name));
                }
            }
        }
        _ => {}
    }
}
