//! Seats that share a template.

use super::*;

fn with_templates(templates: &Value, roles: &Value) -> Value {
    json!({"name": "Acme", "providers": acme()["providers"], "templates": templates, "roles": roles})
}

#[test]
fn seat_gets_the_fields_that_it_lacks_and_shares_one_text() {
    let desk = json!({"desk": {"instructions": "Be kind.", "provider": "fast", "max_rounds": 3, "budget": {"day": 9}}});
    let own = json!({"template": "desk", "instructions": "Speak French.", "provider": "smart", "max_rounds": 20, "budget": {}});
    let document = with_templates(&desk, &json!({"ada": {"template": "desk"}, "bob": own}));
    let company = Company::read(&document).unwrap();
    let fields = |seat: &str| {
        let Role { provider, max_rounds, budget, .. } = &company.roles[seat];
        (provider.as_deref().unwrap(), *max_rounds, budget.of(coordproto::window::Period::Day).map(u64::from))
    };
    assert_eq!([fields("ada"), fields("bob")], [("fast", 3, Some(9)), ("smart", 20, None)]);
    let [ada, bob] = ["ada", "bob"].map(|seat| Vec::from_iter(company.instructions(seat)));
    assert_eq!((&ada[..], &bob[..]), (&["Be kind."][..], &["Be kind.", "Speak French."][..]));
    assert!(std::ptr::eq(ada[0], bob[0]));
    assert_eq!(version(&document), 3);
}

#[test]
fn mistake_in_a_template_or_its_name_is_one_problem() {
    let roles = json!({"ada": {"template": "desk"}, "bob": {"template": "desk"}, "eve": {"template": "desks"}});
    let expected = [
        "roles.eve.template: no entry in templates has this name; did you mean desk?",
        "templates.desk.provider: no provider has this name; did you mean fast?",
    ];
    assert_eq!(problems(&with_templates(&json!({"desk": {"provider": "fas"}}), &roles)), expected);
}

#[test]
fn template_that_no_seat_names_is_a_warning() {
    let company = Company::read(&with_templates(&json!({"desk": {}}), &json!({}))).unwrap();
    assert!(company.warnings().iter().any(|warning| warning.path == "templates.desk"));
}

#[test]
fn budget_that_drops_a_part_of_the_templates_is_refused_only_in_a_new_document() {
    let desk = json!({"desk": {"provider": "fast", "budget": {"day": 9, "month": 90, "reserve": true}}});
    for (budget, lost) in [
        (json!({"reserve": true}), Some("day, month")),
        (json!({"day": 5}), Some("month, reserve")),
        (json!({"day": 5, "month": 50, "reserve": false}), None),
        (json!({}), None),
    ] {
        let roles = json!({"ada": {"template": "desk", "budget": budget, "body": {"max_tokens": 1}}});
        let document = with_templates(&desk, &roles);
        let refusal = Company::read(&document).err().map(|problems| problems.all()[0].to_string());
        let want = lost.map(|lost| {
            format!("roles.ada.budget: replaces the template's whole budget, so it must also state {lost}. Write {{}} for none")
        });
        assert_eq!(refusal, want, "{budget}");
        Company::adopt(&document).unwrap();
    }
}
