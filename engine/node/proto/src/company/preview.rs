//! All that an operator learns before an activation: the plan, every changed field, and the warnings.
//!
//! The comparison follows the table of fields, so it cannot miss one. It shows no secret. Tests: `company/tests/previews.rs`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::document::Company;
use super::fields::COMPANY;
use super::plan::{Plan, plan};
use super::problem::{At, Problems};
use super::redact::Masked;
use super::shape::Shape;

/// How many changed fields a preview names.
pub(super) const FIELDS_MAX: usize = 1_000;

/// The longest text that a preview shows, in bytes.
const SHOWN_BYTES_MAX: usize = 200;

/// What activating a document would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = ConfigPlan)]
pub struct Preview {
    /// What happens to seats, children and budgets.
    #[serde(flatten)]
    pub plan: Plan,
    /// The fields that differ, at most 1,000. The plan names the seats that come and go.
    #[serde(default)]
    #[schema(required = true)]
    pub fields: Vec<FieldChange>,
    /// How many more fields differ.
    #[serde(default)]
    #[schema(required = true)]
    pub fields_more: usize,
    /// What the author should know.
    #[serde(default)]
    #[schema(required = true)]
    pub warnings: Vec<String>,
}

/// A field that differs between two documents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct FieldChange {
    /// Where it is, as in `providers.main.base_url`.
    pub path: String,
    /// `added`, `removed` or `changed`.
    pub change: String,
    /// The value before. Absent for a secret, a note, a long text, a list and an object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Value>,
    /// The new value. Absent as `from` is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<Value>,
}

impl Preview {
    /// The preview of a first document. `company` was read from `document`.
    pub fn first(document: &Value, company: &Company) -> Preview {
        Preview::of(None, document, company, plan(None, company))
    }

    /// The preview of a document that replaces the stored one `before`.
    ///
    /// # Errors
    /// The problems of `before`, if this build cannot read it.
    pub fn after(before: &Value, document: &Value, company: &Company) -> Result<Preview, Problems> {
        Ok(Preview::between((before, &Company::adopt(before)?), (document, company)))
    }

    /// As [`Preview::after`], for two documents with the companies that were read from them.
    pub fn between(before: (&Value, &Company), (document, company): (&Value, &Company)) -> Preview {
        Preview::of(Some(before.0), document, company, plan(Some(before.1), company))
    }

    pub(super) fn of(before: Option<&Value>, document: &Value, company: &Company, plan: Plan) -> Preview {
        let warnings = company.warnings().iter().map(ToString::to_string).collect();
        let mut preview = Preview { plan, warnings, ..Preview::default() };
        let empty = Value::Object(serde_json::Map::new());
        preview.compare(Some(&COMPANY), Masked::None, (before.or(Some(&empty)), Some(document)), &At::Root);
        preview
    }

    /// `shape` is `None` for a note, and for a key of a newer build.
    fn compare(
        &mut self,
        shape: Option<&Shape>,
        masked: Masked,
        (from, to): (Option<&Value>, Option<&Value>),
        at: &At,
    ) {
        if from == to {
            return;
        }
        let part = |key: &str| (from.and_then(|from| from.get(key)), to.and_then(|to| to.get(key)));
        let keys = || -> BTreeSet<&String> {
            [from, to].into_iter().flatten().filter_map(Value::as_object).flat_map(|entries| entries.keys()).collect()
        };
        let is_both = from.is_some() && to.is_some();
        match shape {
            Some(Shape::Fields(fields)) if is_both => {
                for key in keys().into_iter().filter(|key| !fields.iter().any(|field| field.name == *key)) {
                    self.compare(None, Masked::SECRETS, part(key), &at.key(key));
                }
                for field in *fields {
                    self.compare(Some(&field.shape), masked.in_field(field), part(field.name), &at.key(field.name));
                }
            }
            Some(Shape::Fields(_)) if matches!(at, At::Key(At::Key(At::Root, "roles"), _)) => {}
            Some(Shape::Named(_, of)) if !keys().is_empty() => {
                keys().into_iter().for_each(|key| self.compare(Some(of), masked, part(key), &at.key(key)));
            }
            _ if self.fields.len() == FIELDS_MAX => self.fields_more += 1,
            _ => {
                let change = match (from, to) {
                    (None, _) => "added",
                    (_, None) => "removed",
                    _ => "changed",
                };
                let shown = |value: Option<&Value>| value.filter(|value| is_shown(shape, masked, value)).cloned();
                let path = at.to_string();
                let change = change.to_owned();
                self.fields.push(FieldChange { path, change, from: shown(from), to: shown(to) });
            }
        }
    }
}

fn is_shown(shape: Option<&Shape>, masked: Masked, value: &Value) -> bool {
    match (shape, value) {
        (Some(Shape::Text(_) | Shape::OneOf(_)), Value::String(text)) => {
            text.len() <= SHOWN_BYTES_MAX && !masked.covers(text)
        }
        (Some(Shape::Count(..)), Value::Number(_)) | (Some(Shape::Flag), Value::Bool(_)) => true,
        _ => false,
    }
}
