//! Scalars get the types of their fields, and YAML's anchors, merges and markers keep their meaning.

use super::*;

/// `country: no`, `rack: 1`, `PORT: 8080` and `args: [--port, 8080]`, and numbers whose spelling a float would lose.
#[test]
fn scalar_where_a_text_belongs_is_taken_as_typed() {
    let read = yaml(
        "name: 2024
mcp_servers:
  wiki: {command: true, args: [--port, 8080, -1, 0x1F], env: {PORT: 8080, DEBUG: Off, RATE: 1e3, TOP: .inf}}
roles:
  on:
    placement: {node: 7, labels: {country: no, rack: 1, version: 1.10, zip: 01234, 1: y, id: 123456789012345678901}}
",
    );
    let labels = json!({"country": "no", "rack": "1", "version": "1.10", "zip": "01234", "1": "y", "id": "123456789012345678901"});
    let env = json!({"PORT": "8080", "DEBUG": "Off", "RATE": "1e3", "TOP": ".inf"});
    let want = json!({
        "name": "2024",
        "mcp_servers": {"wiki": {"command": "true", "args": ["--port", "8080", "-1", "0x1F"], "env": env}},
        "roles": {"on": {"placement": {"node": "7", "labels": labels}}},
    });
    assert_eq!(read, want);
    Company::read(&read).unwrap();
}

#[test]
fn json_number_or_flag_where_a_text_belongs_is_taken_as_typed() {
    let text =
        r#"{"name":"a\"]","mcp_servers":{"s":{"args":[ 1.10,8080 , true,-1E+2,"\\"],"shared":false}},"x-a":[1.10,{}]}"#;
    let server = json!({"args": ["1.10", "8080", "true", "-1E+2", "\\"], "shared": false});
    let want = json!({"name": "a\"]", "mcp_servers": {"s": server}, "x-a": [1.1, {}]});
    assert_eq!(read(text.as_bytes(), Format::Json).unwrap(), want);
}

/// `day: 500.000` is half a million in German, and 500 to a parser.
#[test]
fn count_with_a_thousands_point_asks_which_was_meant() {
    for (count, question) in [("500.000", "500000 or 500?"), ("1.500", "1500 or 1.5?"), ("500,000", "500000 or 500?")] {
        let told = refusal(&format!("name: a\nbudget:\n  day: {count}\n"), Format::Yaml);
        assert!(told.starts_with("line 3, column 3: budget.day: ") && told.contains(question), "{told}");
        let told = refusal(&format!(r#"{{"budget": {{"day": "{count}"}}}}"#), Format::Json);
        assert!(told.contains(question), "{told}");
    }
    let told = refusal(r#"{"budget": {"day": 500.000}}"#, Format::Json);
    assert!(told.starts_with("line 1, column 13: budget.day: ") && told.contains("500000 or 500?"), "{told}");
    assert!(refusal("budget: {day: 500,000}", Format::Yaml).contains("without commas"));
    assert!(refusal(r#"{"budget": {"day": 500,000}}"#, Format::Json).contains("without a comma"));
    assert!(refusal("budget:\n  day: 2000,000", Format::Yaml).contains("ambiguous"));
}

#[test]
fn count_is_read_in_every_plain_spelling() {
    let day = |count: &str| yaml(&format!("budget:\n  day: {count}\n"))["budget"]["day"].clone();
    for count in ["500000", "500_000", "500k", "0.5M", "'500000'", "5e5", "500000.0", "+500000", "0x7A120"] {
        assert_eq!(day(count), json!(500_000), "{count}");
    }
    assert_eq!(day("010"), json!(10));
    for count in ["500 000", "1.000.000", "1,000,000"] {
        let told = refusal(&format!("budget:\n  day: {count}"), Format::Yaml);
        assert!(told.contains("only _ separates thousands"), "{count}: {told}");
    }
    for count in ["1:30", "500 tokens", "10m"] {
        assert!(refusal(&format!("budget:\n  day: {count}"), Format::Yaml).contains("write a whole number"), "{count}");
    }
    for count in ["-1", "2.5", "many", "true", "1e30", "0"] {
        let problems = Company::read(&yaml(&format!("name: a\nbudget:\n  day: {count}"))).unwrap_err();
        assert!(problems.to_string().starts_with("budget.day: a whole number"), "{count}: {problems}");
    }
}

#[test]
fn field_in_seconds_takes_a_duration() {
    let seconds = |time: &str| yaml(&format!("providers: {{a: {{timeout_seconds: {time}}}}}"));
    for (time, want) in [("90", json!(90)), ("90s", json!(90)), ("2m", json!(120)), ("1500ms", json!("1500ms"))] {
        assert_eq!(seconds(time)["providers"]["a"]["timeout_seconds"], want, "{time}");
    }
}

#[test]
fn flag_is_read_in_every_spelling() {
    for (flag, want) in [("yes", true), ("On", true), ("TRUE", true), ("n", false), ("off", false), ("'false'", false)]
    {
        assert_eq!(yaml(&format!("mcp_servers: {{a: {{shared: {flag}}}}}"))["mcp_servers"]["a"]["shared"], want);
    }
}

/// No table knows the fields of `body`, and the provider gets them as they are.
#[test]
fn body_keeps_json_types_and_refuses_two_readings() {
    let with = |body: &str| format!("providers:\n  a:\n    body: {body}\n");
    let read =
        yaml(&with("{temperature: 0.700, max_tokens: 4_096, store: false, seed: null, stop: ['no', '1'], on: x}"));
    let want =
        json!({"temperature": 0.7, "max_tokens": 4096, "store": false, "seed": null, "stop": ["no", "1"], "on": "x"});
    assert_eq!(read["providers"]["a"]["body"], want);
    for value in ["off", "[n]", "01234", ".inf", "123456789012345678901"] {
        let told = refusal(&with(&format!("{{a: {value}}}")), Format::Yaml);
        assert!(told.contains("providers.a.body.a") && told.contains("quote"), "{told}");
    }
}

/// YAML reads `0,7` in braces as 0 and a key `7`, and `a:1` as a key. Each gets `null`, which `body` allows.
#[test]
fn body_with_a_decimal_comma_or_a_tight_colon_is_refused() {
    for (body, mend) in [("{temperature: 0,7}", "without commas"), ("{temperature:0.7}", "a space after the colon")] {
        let told = refusal(&format!("providers:\n  a:\n    body: {body}\n"), Format::Yaml);
        assert!(told.starts_with("line 3") && told.contains(mend), "{told}");
    }
    let read = yaml("providers: {a: {body: {logit_bias: {7: -100}, 'a:b': null}}}");
    assert_eq!(read["providers"]["a"]["body"], json!({"logit_bias": {"7": -100}, "a:b": null}));
}

/// No table gives the types in a note, so it reads as `serde-saphyr` does with its defaults.
#[test]
fn note_is_read_as_plain_yaml() {
    for value in [
        "[yes, N, oFF, True, ~, Null, nil, '', 010, 0_1, 1_0, 1__0, 1_0.5, 0x1F, -0o17, 0B11, 0x, +5, -0, 1., .5, 1e3, e3]",
        "[inf, nan, 1:30, 2026-01-02, -9223372036854775808, 18446744073709551615, 1.10, =, <<, a b]",
        "[!!str 1, ! 1, !!int '1', !!bool 'true', !!null '', !!binary aGk=, !!map {}, !!seq []]",
        "{<<: [{a: 1, b: 1}, {b: 2, c: 2}], a: 0, <<: {c: 3, d: 3}, '<<': 4, <<: null}",
        "[&a {k: &s v}, *a, {*s : *s}, &a 2, *a]",
        "|+\n  a\n\n",
        ">-\n  a\n  b",
        "\"a\\tb\\u00e9\\\n  c\"",
    ] {
        let text = format!("x-note: {value}");
        assert_eq!(yaml(&text), serde_saphyr::from_str::<Value>(&text).unwrap(), "{value}");
    }
}

#[test]
fn anchor_is_typed_where_it_is_used() {
    let read = yaml("x-n: &n 010\nname: *n\nbudget: {day: *n}\nx-d: &d {title: no}\nroles: {a: {<<: *d}}\n");
    assert_eq!((&read["name"], &read["budget"]["day"]), (&json!("010"), &json!(10)));
    assert_eq!(read["roles"]["a"], json!({"title": "no"}));
}

/// A file that ends with `---` or `...`, as templates and concatenation leave it.
#[test]
fn marker_without_a_second_document_is_read() {
    for text in [
        "name: a\n---\n",
        "name: a\n---",
        "name: a\n...\n",
        "---\n---\nname: a\n---\n# end\n",
        "%YAML 1.2\n---\nname: a",
    ] {
        assert_eq!(yaml(text), json!({"name": "a"}), "{text:?}");
    }
    assert!(refusal("name: a\n---\nname: b\n", Format::Yaml).starts_with("line 2, column 1: a second document"));
}

/// JSON and YAML with a byte order mark, in UTF-16, and with the line ends of Windows.
#[test]
fn byte_order_mark_utf16_and_line_ends_are_read() {
    let want = json!({"name": "Café\nBar\n"});
    for (text, format) in
        [("{\r\n\"name\": \"Café\\nBar\\n\"}\r\n", Format::Json), ("name: |\r\n  Café\r\n  Bar\r\n", Format::Yaml)]
    {
        for bytes in [format!("\u{feff}{text}").into_bytes(), utf16(text)] {
            assert_eq!(read(&bytes, format).unwrap(), want);
        }
        assert!(refusal(&text.replace("\r\n", "\r"), format).contains("save the file with LF or CRLF"));
    }
    let told = read(b"name: a\nx-a: Caf\xe9\n", Format::Yaml).unwrap_err().to_string();
    assert!(told.starts_with("line 2, column 9: ") && told.contains("UTF-8"), "{told}");
}

/// Editors find the schema by the key `$schema`. The stored revision lacks it.
#[test]
fn schema_key_is_allowed_and_not_stored() {
    let text = r#"{"$schema": "./company.schema.json", "name": "a"}"#;
    assert_eq!(read(text.as_bytes(), Format::Json).unwrap(), json!({"name": "a"}));
    assert_eq!(nodeproto::company::schema()["properties"]["$schema"]["type"], "string");
}
