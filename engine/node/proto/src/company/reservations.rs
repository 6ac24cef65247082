//! Which seats reserve their calls, and how long their answers can be. Tests: in this file.

use std::collections::BTreeSet;

use super::document::Company;
use super::problem::{At, Problem};

impl Company {
    /// Whether the company's budget has `reserve`, or that of this seat.
    pub fn reserves(&self, seat: Option<&str>) -> bool {
        self.reserve || seat.and_then(|seat| self.roles.get(seat)).is_some_and(|role| role.reserve)
    }

    /// The most tokens of an answer, by the `body` of the seat and of its provider. `None` without a limit.
    pub fn answer_tokens_max(&self, seat: &str) -> Option<u64> {
        let role = self.roles.get(seat)?;
        let (_, provider) = self.provider(role)?;
        let number =
            |name: &str| role.body.get(name).or_else(|| provider.body.get(name))?.as_u64().filter(|number| *number > 0);
        number("max_tokens").max(number("max_completion_tokens"))
    }
}

/// Adds one problem for each provider whose answers to a reserving seat have no limit.
pub(super) fn check(company: &Company, problems: &mut Vec<Problem>) {
    let providers = At::Root.key("providers");
    let mut named = BTreeSet::new();
    for (seat, role) in company.roles.iter().filter(|(seat, _)| company.reserves(Some(seat))) {
        if let Some((name, _)) = company.provider(role)
            && company.answer_tokens_max(seat).is_none()
            && named.insert(name)
        {
            let rule = format!(
                "budget.reserve needs max_tokens or max_completion_tokens as a positive whole number here, or in the body of the seat {seat}"
            );
            problems.push(providers.key(name).key("body").problem(rule));
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reserve_comes_from_the_company_the_seat_or_its_template_and_needs_a_limit() {
        let mut document = json!({
            "name": "Acme",
            "providers": {"p": {"base_url": "http://127.0.0.1", "model": "m", "body": {"max_tokens": 10}}},
            "templates": {"t": {"budget": {"day": 900, "reserve": true}}},
            "roles": {
                "a": {"template": "t"},
                "b": {"template": "t", "budget": {"day": 5, "reserve": false}, "body": {"max_tokens": null}},
                "c": {"budget": {"reserve": true}, "body": {"max_completion_tokens": 20}},
            },
        });
        let company = Company::read(&document).unwrap();
        let of = |seat| (company.reserves(Some(seat)), company.answer_tokens_max(seat));
        assert_eq!(["a", "b", "c"].map(of), [(true, Some(10)), (false, None), (true, Some(20))]);
        document["budget"] = json!({"reserve": true});
        assert!(Company::read(&document).unwrap_err().to_string().contains("of the seat b"));
    }
}
