//! Whole documents: examples, generated ones, and answers that come back.

use serde_json::{Value, json};

use super::*;

mod additions;
mod changes;
mod cron;
pub(crate) mod generated;
mod limits;
mod masks;
pub(crate) mod page;
mod previews;
mod senders;
mod templates;
mod warnings;

const SECRET: &str = "TOK_SECRET123";

/// A document that uses every field of version 1.
fn acme() -> Value {
    json!({
        "name": "Acme",
        "time_zone": "Europe/Berlin",
        "public_url": "https://crew.example.com",
        "budget": {"day": 1_000_000, "week": 5_000_000, "month": 20_000_000},
        "x-note": {"anything": [1, null]},
        "providers": {
            "fast": {"base_url": "https://${LLM_HOST}/v1", "model": "small", "api_keys": ["${KEY_1}", SECRET, "${KEY_2}"]},
            "smart": {"base_url": "https://llm.example.com/v1", "model": "large", "timeout_seconds": 300},
        },
        "mcp_servers": {
            "wiki": {"command": "wiki-mcp", "args": ["--stdio"], "env": {"TOKEN": "${WIKI}", "REGION": SECRET}},
            "mail": {"command": "mail-mcp", "shared": false},
        },
        "integrations": {
            "shop": {
                "seat": "ada",
                "signing_secret": "${SHOP}",
                "previous_signing_secret": {"secret": SECRET, "until": "2026-09-23T18:00:00Z"},
                "register": {"url": "https://shop.example.com/hooks", "headers": {"Authorization": "Bearer ${SHOP_KEY}"}},
            },
        },
        "roles": {
            "ada": {
                "title": "Support",
                "instructions": "Answer ${customer}.",
                "provider": "fast",
                "max_rounds": 5,
                "budget": {"day": 10_000},
                "placement": {"node": "n1", "labels": {"zone": "a"}},
                "schedules": {"standup": {"cron": "30 9 * * MON-FRI", "message": "What is open?"}},
                "mcp_servers": {"mail": {"env": {"MAIL_TOKEN": "${ADA_MAIL}"}}},
            },
            "bob": {"provider": "smart"},
        },
    })
}

fn problems(value: &Value) -> Vec<String> {
    Company::read(value).map_or_else(|problems| problems.all().iter().map(Problem::to_string).collect(), |_| vec![])
}

#[test]
fn a_document_is_read_whole() {
    let company = Company::read(&acme()).unwrap();
    let ada = &company.roles["ada"];
    assert_eq!((company.time_zone.name(), ada.max_rounds, company.roles["bob"].max_rounds), ("Europe/Berlin", 5, 20));
    assert_eq!(company.provider(ada).map(|(name, provider)| (name, provider.timeout_seconds)), Some(("fast", 120)));
    assert!(company.mcp_servers["wiki"].shared && !company.mcp_servers["mail"].shared);
    assert!(cron(&ada.schedules["standup"].cron).is_some());
    let references: Vec<_> =
        company.references().iter().map(|(name, paths)| (name.as_str(), paths.join(" "))).collect();
    let want = [
        ("ADA_MAIL", "roles.ada.mcp_servers.mail.env.MAIL_TOKEN"),
        ("KEY_1", "providers.fast.api_keys[0]"),
        ("KEY_2", "providers.fast.api_keys[2]"),
        ("LLM_HOST", "providers.fast.base_url"),
        ("SHOP", "integrations.shop.signing_secret"),
        ("SHOP_KEY", "integrations.shop.register.headers.Authorization"),
        ("WIKI", "mcp_servers.wiki.env.TOKEN"),
    ];
    assert_eq!(references, want.map(|(name, paths)| (name, paths.to_owned())));
    let warned: Vec<_> = company.warnings().iter().map(|warning| warning.path.as_str()).collect();
    assert_eq!(warned[..2], ["providers.fast.api_keys[1]", "mcp_servers.wiki.env.REGION"]);
    assert_eq!(warned[2..], ["integrations.shop.previous_signing_secret.secret", "integrations.shop.register.url"]);
    assert!(!format!("{company:?}").contains(SECRET));
    assert_eq!(version(&acme()), 1);
}

#[test]
fn references_name_each_use_of_a_variable_once() {
    let mut value = acme();
    value["mcp_servers"]["wiki"]["args"] = json!(["${WIKI}", "${WIKI}${WIKI}"]);
    let uses = ["args[0]", "args[1]", "env.TOKEN"].map(|part| format!("mcp_servers.wiki.{part}"));
    assert_eq!(Company::read(&value).unwrap().references()["WIKI"], uses);
}

#[test]
fn thousands_of_wrong_names_are_reported_quickly() {
    let roles: serde_json::Map<_, _> =
        (0..5_000).map(|seat| (format!("seat-{seat}"), json!({"provider": "x"}))).collect();
    let hook = |index| (format!("hook-{index}"), json!({"seat": format!("site-{index}"), "signing_secret": "${A}"}));
    let hooks: serde_json::Map<_, _> = (0..2_000).map(hook).collect();
    let value = json!({"name": "Acme", "roles": roles, "integrations": hooks});
    assert_eq!(problems(&value).len(), 7_000);
}

#[test]
fn the_smallest_document_has_a_name() {
    let company = Company::read(&json!({"name": "Acme", "roles": {"ada": {}}})).unwrap();
    assert_eq!(company.time_zone.name(), "UTC");
    assert_eq!(company.warnings()[0].path, "roles.ada");
    assert_eq!(problems(&json!({})), ["name: missing"]);
    assert_eq!(problems(&json!([])), ["the document: an object"]);
}

#[test]
fn all_problems_are_reported_at_once() {
    let mut value = acme();
    value["time_zone"] = "Berlin".into();
    value["budgets"] = json!({});
    value["budget"]["day"] = 0.into();
    value["providers"]["fast"]["api_keys"][1] = json!(90_071_234_567_u64);
    value["providers"]["fast"].as_object_mut().unwrap().remove("model");
    value["integrations"]["shop"]["seat"] = "adda".into();
    value["roles"]["ada"]["provider"] = "fats".into();
    value["roles"]["ada"]["mcp_servers"] = json!({"wiki": {}, "male": {}});
    value["roles"]["bob"] = json!({"schedules": {"a": {"cron": "@daily", "message": null}}});
    value["roles"]["a.b"] = json!({"provider": "fast", "placement": {"lables": {}}});
    value.as_object_mut().unwrap().remove("public_url");
    let found = problems(&value);
    let want = [
        "budget.day: a whole number from 1 to 9007199254740991",
        "budgets: unknown key; did you mean budget?",
        "integrations.shop.register: needs public_url, which the sender has to call",
        "integrations.shop.seat: no seat in roles has this name; did you mean ada?",
        "providers.fast.api_keys[1]: a text",
        "providers.fast.model: missing",
        "roles.ada.mcp_servers.male: no server in mcp_servers has this name; did you mean mail?",
        "roles.ada.mcp_servers.wiki: every seat has this server already; set shared to false for a child of its own",
        "roles.ada.provider: no provider has this name; did you mean fast?",
        "roles.bob.provider: missing; name one of fast, smart",
        "roles.bob.schedules.a.cron: a nickname with @ is not read; write \"0 0 * * *\"",
        "roles.bob.schedules.a.message: null; it is a text. Leave the field out for its default",
        "roles[\"a.b\"]: a name here is a letter or digit, then letters, digits, _ and -, at most 64 in all",
        "roles[\"a.b\"].placement.lables: unknown key; did you mean labels?",
        "time_zone: not in the IANA time zone database; a time zone is a name such as Europe/Berlin, or UTC",
    ];
    assert_eq!(found, want);
}

#[test]
fn a_broken_part_causes_no_second_problem() {
    let mut value = acme();
    value["providers"] = SECRET.into();
    value["mcp_servers"] = 7.into();
    value["public_url"] = "crew".into();
    let url = "public_url: a URL that begins with http:// or https://, without a user name";
    assert_eq!(problems(&value), ["mcp_servers: an object", "providers: an object", url]);
    value = acme();
    value["roles"] = json!([]);
    assert_eq!(problems(&value), ["roles: an object"]);
}

#[test]
fn unknown_fields_of_a_newer_build_are_adopted() {
    let mut value = acme();
    value["roles"]["ada"]["mood"] = "calm".into();
    assert_eq!(problems(&value).len(), 1);
    assert_eq!(Company::adopt(&value), Company::adopt(&acme()));
    assert_eq!(Company::adopt(&json!({"mood": 1})).unwrap_err().to_string(), "name: missing");
}

/// Every part of a document, replaced by nothing in five ways.
#[test]
fn a_blank_part_has_a_default_or_a_problem() {
    let mut parts = vec![];
    list_parts(&acme(), String::new(), &mut parts);
    assert!(parts.len() > 60);
    for part in parts.iter().filter(|part| !part.starts_with("/x-note")) {
        for blank in [json!(null), json!(""), json!([]), json!({})] {
            let mut value = acme();
            *value.pointer_mut(part).unwrap() = blank.clone();
            let found = problems(&value);
            assert!(!found.iter().any(|problem| problem.contains("this build cannot read it")), "{part}: {found:?}");
            if blank.is_null() || blank == json!("") {
                assert!(!found.is_empty(), "{part}: {blank}");
            }
        }
        let (parent, key) = part.rsplit_once('/').unwrap();
        let mut value = acme();
        if let Some(Value::Object(parent)) = value.pointer_mut(parent) {
            parent.remove(key);
        }
        assert!(!problems(&value).iter().any(|problem| problem.contains("this build cannot read it")), "{part}");
    }
}

fn list_parts(value: &Value, path: String, parts: &mut Vec<String>) {
    match value {
        Value::Object(entries) => {
            entries.iter().for_each(|(key, value)| list_parts(value, format!("{path}/{key}"), parts))
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(index, value)| list_parts(value, format!("{path}/{index}"), parts));
        }
        _ => {}
    }
    if !path.is_empty() {
        parts.push(path);
    }
}

#[test]
fn a_redacted_document_comes_back_whole() {
    let mut value = acme();
    value["roles"]["ada"]["mood"] = json!({"key": SECRET});
    value["x-note"] = SECRET.into();
    value["providers"]["smart"]["timeout_seconds"] = SECRET.into();
    let mut shown = value.clone();
    redact(&mut shown);
    assert!(!shown.to_string().contains(SECRET), "{shown}");
    assert_eq!(shown["providers"]["fast"]["api_keys"], json!(["${KEY_1}", "<redacted 2>", "${KEY_2}"]));
    // The URL of a hook often has a token in its path.
    let register = json!({"url": "<redacted>", "headers": {"Authorization": "Bearer ${SHOP_KEY}"}});
    assert_eq!(shown["integrations"]["shop"]["register"], register);
    assert_eq!(shown["roles"]["ada"]["instructions"], "Answer ${customer}.");
    let mut back = shown.clone();
    restore(&mut back, Some(&value)).unwrap();
    assert_eq!(back, value);
    // An item was removed before the masked one.
    shown["providers"]["fast"]["api_keys"].as_array_mut().unwrap().remove(0);
    restore(&mut shown, Some(&value)).unwrap();
    assert_eq!(shown["providers"]["fast"]["api_keys"], json!([SECRET, "${KEY_2}"]));
}

#[test]
fn a_mask_without_a_counterpart_is_a_problem() {
    let mut shown = acme();
    redact(&mut shown);
    let env = shown["mcp_servers"]["wiki"].clone();
    shown["mcp_servers"]["wiki-2"] = env;
    shown["integrations"]["shop"]["signing_secret"] = "Bearer <redacted>".into();
    shown["providers"]["fast"]["api_keys"][0] = "<redacted 9>".into();
    // Not a secret, so this is an ordinary text.
    shown["roles"]["ada"]["instructions"] = "<redacted>".into();
    let problems = restore(&mut shown, Some(&acme())).unwrap_err();
    let paths: Vec<_> = problems.all().iter().map(|problem| problem.path.as_str()).collect();
    let want = ["integrations.shop.signing_secret", "mcp_servers.wiki-2.env.REGION", "providers.fast.api_keys[0]"];
    assert_eq!(paths, want);
    assert_eq!(shown["roles"]["ada"]["instructions"], "<redacted>");
    redact(&mut shown);
    assert!(restore(&mut shown, None).is_err());
}
