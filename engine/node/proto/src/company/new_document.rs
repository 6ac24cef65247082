//! Refuses two slips in a new document that would remove a protection. A stored revision keeps its meaning.
//!
//! Uses `template`. Tests: `company/tests/masks.rs` and `company/tests/templates.rs`.

use coordproto::window::Period;
use serde_json::Value;

use super::document::Company;
use super::each_part;
use super::fields::COMPANY;
use super::format::Format;
use super::problem::{At, Problem};
use super::shape::Shape;
use super::template::has_foreign_reference;

pub(super) fn check(company: &Company, document: &Value, problems: &mut Vec<Problem>) {
    guessable_credentials(&COMPANY, document, false, &At::Root, problems);
    lost_ceilings(company, document, problems);
}

/// A variable in another program's syntax, such as `$KEY`, would itself be the credential.
fn guessable_credentials(shape: &Shape, value: &Value, secret: bool, at: &At, problems: &mut Vec<Problem>) {
    match (shape, value) {
        // A server may expand the variables of its own environment.
        (Shape::Named(Format::Variable, _), _) => {}
        (_, Value::String(text)) if secret && has_foreign_reference(text) => {
            problems.push(at.problem("only ${NAME} is a reference, so this text itself would be the credential"));
        }
        _ => each_part(shape, value, at, &mut |part, value, inner, at| {
            guessable_credentials(part, value, secret || inner, at, problems);
        }),
    }
}

/// A seat's budget replaces that of its template, so a ceiling that it leaves out would not limit the seat.
fn lost_ceilings(company: &Company, document: &Value, problems: &mut Vec<Problem>) {
    for (handle, role) in &company.roles {
        let Some(template) = &role.template else { continue };
        // An empty budget is the way to remove all ceilings.
        let Some(own) = document["roles"][handle]["budget"].as_object().filter(|own| !own.is_empty()) else { continue };
        let shared = &document["templates"][template]["budget"];
        let ceilings = Period::ALL.into_iter().map(Period::name).filter(|name| shared[name].is_number());
        let reserve = (shared["reserve"] == true && !company.reserves(None)).then_some("reserve");
        let lost = Vec::from_iter(ceilings.chain(reserve).filter(|name| !own.contains_key(*name))).join(", ");
        if !lost.is_empty() {
            let rule =
                format!("replaces the template's whole budget, so it must also state {lost}. Write {{}} for none");
            problems.push(At::Root.key("roles").key(handle).key("budget").problem(rule));
        }
    }
}
