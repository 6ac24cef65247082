//! The plan between two documents.

use serde_json::{Value, json};

use super::super::*;
use super::acme;

fn between(from: &Value, to: &Value) -> Plan {
    plan(Some(&Company::read(from).unwrap()), &Company::read(to).unwrap())
}

#[test]
fn an_unchanged_document_has_an_empty_plan() {
    let plan = between(&acme(), &acme());
    assert!(plan.is_empty() && !plan.needs_consent());
    assert_eq!(plan.seats_before, 2);
}

#[test]
fn a_first_document_starts_everything() {
    let plan = plan(None, &Company::read(&acme()).unwrap());
    assert_eq!((plan.seats_before, plan.removed_percent()), (0, 0));
    assert_eq!(plan.seats_added, ["ada", "bob"]);
    assert_eq!(plan.children, [ChildChange { server: "wiki".into(), change: Change::Started }]);
    assert_eq!(plan.budgets.len(), 4);
}

#[test]
fn every_change_is_named() {
    let mut to = acme();
    let roles = to["roles"].as_object_mut().unwrap();
    roles.remove("bob");
    roles.insert("eve".into(), json!({"provider": "fast"}));
    to["roles"]["ada"]["placement"] = json!({"labels": {"zone": "b"}});
    to["roles"]["ada"]["budget"] = json!({"day": 20_000, "week": 1});
    to["budget"]["month"] = 1.into();
    to["mcp_servers"]["wiki"]["args"] = json!([]);
    to["mcp_servers"]["mail"]["env"] = json!({"A": "b"});
    to["mcp_servers"]["news"] = json!({"command": "news"});
    let plan = between(&acme(), &to);
    let value = serde_json::to_value(&plan).unwrap();
    let want = json!({
        "seats_before": 2,
        "seats_added": ["eve"],
        "seats_removed": ["bob"],
        "seats_moved": [{"seat": "ada", "from": {"node": "n1", "labels": {"zone": "a"}}, "to": {"labels": {"zone": "b"}}}],
        "children": [{"server": "news", "change": "started"}, {"server": "wiki", "change": "restarted"}],
        "own_children_outdated": ["ada"],
        "budgets": [
            {"seat": null, "period": "month", "from": 20_000_000, "to": 1},
            {"seat": "ada", "period": "day", "from": 10_000, "to": 20_000},
            {"seat": "ada", "period": "week", "from": null, "to": 1},
        ],
    });
    assert_eq!(value, want);
    assert_eq!((plan.removed_percent(), plan.needs_consent()), (50, true));
    assert_eq!(between(&to, &acme()).children[0].change, Change::Stopped);
}

#[test]
fn more_than_a_fifth_of_the_seats_needs_consent() {
    let seats = |count: usize| {
        let roles: serde_json::Map<_, _> = (0..count).map(|seat| (format!("s{seat}"), json!({}))).collect();
        json!({"name": "Acme", "roles": roles})
    };
    for (before, after, percent, consent) in
        [(10, 8, 20, false), (10, 7, 30, true), (1_000, 799, 21, true), (1, 0, 100, true)]
    {
        let plan = between(&seats(before), &seats(after));
        assert_eq!((plan.removed_percent(), plan.needs_consent()), (percent, consent), "{before} to {after}");
    }
}
