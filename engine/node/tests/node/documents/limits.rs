//! Large companies are read, and each limit of the reader is named.

use crewlet::control::document::TEXT_BYTES_MAX;

use super::*;

/// 100 and 25,000 seats that merge one anchor.
#[test]
fn seats_from_one_anchor_are_read() {
    for count in [100, 25_000] {
        let seats: String = (0..count).map(|n| format!("  s{n}:\n    <<: *seat\n")).collect();
        let read = yaml(&format!("name: a\nx-seat: &seat {{title: Support, budget: {{day: 9}}}}\nroles:\n{seats}"));
        let seats = read["roles"].as_object().unwrap();
        assert_eq!(seats.len(), count);
        assert!(seats.values().all(|seat| *seat == json!({"title": "Support", "budget": {"day": 9}})));
    }
}

/// 25,000 seats without anchors: 3 MB with 375,000 nodes, more than a parser's default budget.
#[test]
fn seats_in_plain_yaml_are_read() {
    let seat =
        "    title: Desk\n    max_rounds: 9\n    budget:\n      day: 5\n    placement:\n      labels:\n        zone:";
    let seats: String = (0..25_000).map(|n| format!("  s{n}:\n{seat} {n}\n")).collect();
    let read = yaml(&format!("name: a\nroles:\n{seats}"));
    assert_eq!(read["roles"].as_object().unwrap().len(), 25_000);
    assert_eq!(read["roles"]["s24999"]["placement"], json!({"labels": {"zone": "24999"}}));
}

#[test]
fn text_at_the_limit_is_read_and_a_larger_one_names_its_size() {
    let of = |size: usize| format!("{{\"name\":\"{}\"}}", "a".repeat(size - r#"{"name":""}"#.len()));
    assert_eq!(read(of(TEXT_BYTES_MAX).as_bytes(), Format::Json).unwrap().to_string().len(), TEXT_BYTES_MAX);
    for (size, told) in [(TEXT_BYTES_MAX + 1, "4.1 MiB"), (40 << 20, "40 MiB")] {
        assert!(refusal(&of(size), Format::Yaml).ends_with(&format!("the text has {told}, and the limit is 4 MiB")));
    }
}

#[test]
fn aliases_expand_up_to_the_limit_and_a_bomb_is_refused() {
    let copies = |count: usize| format!("x-a: [&a '{}'{}]", "a".repeat(1021), ", *a".repeat(count - 1));
    assert_eq!(yaml(&copies(4095)).to_string().len(), TEXT_BYTES_MAX - 1024 + r#"{"x-a":["#.len() + 1);
    let levels: String = (1..60).map(|n| format!("x-{n}: &a{n} [*a{0}, *a{0}, *a{0}]\n", n - 1)).collect();
    for text in [copies(4096), copies(100_000), format!("x-0: &a0 []\n{levels}")] {
        assert!(refusal(&text, Format::Yaml).ends_with("expanded, the document has more than the limit of 4 MiB"));
    }
}

#[test]
fn instructions_that_an_anchor_repeats_too_often_are_sent_to_a_template() {
    let company = |seat: &str| {
        let seats: String = (0..3000).map(|n| format!("  s{n}: {seat}\n")).collect();
        format!("name: a\ntemplates:\n  desk: &desk {{instructions: {}}}\nroles:\n{seats}", "a".repeat(2000))
    };
    assert!(refusal(&company("*desk"), Format::Yaml).ends_with("give each seat template: NAME"));
    assert_eq!(yaml(&company("{template: desk}"))["roles"]["s2999"], json!({"template": "desk"}));
}

/// Keys that are merged and then overridden add nothing to the size, and still cost time.
#[test]
fn merges_are_read_up_to_their_limit() {
    let merges = |count: usize| format!("x-a: &a {{{}: 1}}\nx-b:\n{}", "k".repeat(1016), "  <<: *a\n".repeat(count));
    assert_eq!(yaml(&merges(16_384))["x-b"].as_object().unwrap().len(), 1);
    assert!(refusal(&merges(50_000), Format::Yaml).ends_with("add up to more than the limit of 16 MiB"));
}

#[test]
fn nesting_is_read_up_to_the_depth_that_a_revision_holds() {
    let nested = |depth: usize| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    for format in [Format::Json, Format::Yaml] {
        let deepest = read(nested(127).as_bytes(), format).unwrap();
        assert_eq!(crewlet::control::document::Content::new("", &deepest).document().unwrap(), deepest);
        for depth in [128, 1_000_000] {
            assert!(refusal(&nested(depth), format).ends_with("the limit of 127 levels"), "{depth}");
        }
    }
    let by_aliases: String = (1..200).map(|n| format!("x-{n}: &a{n} [*a{}]\n", n - 1)).collect();
    for text in [format!("x-0: &a0 []\n{by_aliases}"), "- ".repeat(1_000_000)] {
        assert!(refusal(&text, Format::Yaml).ends_with("the limit of 127 levels"));
    }
}
