//! Each mistake in a text gets its place, its reason and its mend, and no message quotes a value.

use super::*;

fn assert_told(format: Format, cases: &[(&str, &str, &str)]) {
    let wrong = cases.iter().filter_map(|(text, place, mend)| {
        let told = refusal(text, format);
        let is_right = told.starts_with(place) && told.contains(mend) && !told.to_lowercase().contains("hush");
        (!is_right).then(|| format!("{text:?}: {told}"))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), [""; 0]);
}

/// A tab as indentation, a cron pattern without quotes, `api_keys: [${K}]`, an unknown alias, and their kin.
#[test]
fn yaml_mistake_gets_place_reason_and_mend() {
    assert_told(
        Format::Yaml,
        &[
            ("name: hush\nroles:\n\tada: {}\n", "line 3", "indent with spaces"),
            ("a:\n  cron: */5 * * * *\n", "line 2", "put the cron pattern in quotes"),
            ("a:\n  cron: * * * * *\n", "line 2", "put the cron pattern in quotes"),
            ("a:\n  api_keys: [${HUSH}]\n", "line 2", "put a reference in quotes"),
            ("a: {b: ${HUSH}}\n", "line 1", "put a reference in quotes"),
            ("a: 1\nb: *hush\n", "line 2, column 4: unknown alias", "&NAME"),
            ("a: &a [*a]\n", "line 1, column 8", "inside its own anchor"),
            ("a: b: hush\n", "line 1, column 5", "contains a colon"),
            ("a: “Re: hush”\n", "line 1", "typographic quote"),
            ("a: @hush\n", "line 1, column 4", "put the value in quotes"),
            ("a: |\n  hush\n  b\u{1b}[0m\n", "line 3, column 4", "a control character"),
            ("a: \"hush\u{7f}\"\n", "line 1, column 9", "a control character"),
            ("a: hush\u{92}s\n", "line 1, column 8", "a control character"),
            ("a: `hush`\n", "line 1, column 4", "put the value in quotes"),
            ("a: \"hush\nb: 1\n", "line ", "close the quote"),
            ("a: 'it's hush'\n", "line 1", "write ''"),
            ("a: \"C:\\hush\"\n", "line 1", "backslash"),
            ("a: \"C:\\Users\\hush\"\n", "line 1", "backslash"),
            ("a: [hush, b\nc: 1\n", "line ", "close each ["),
            ("a: [hush] now\n", "line 1", "quote"),
            ("a: {{ hush }}\n", "line 1", "quote a value that begins with {"),
            ("a: > hush\n", "line 1", "on the line after"),
            ("a: - hush\n", "line 1", "begin a list on its own line"),
            ("a:\n    b: hush\n  c: 1\n", "line 3", "indent the line"),
            ("a: hush\n  b: 1\n", "line 2", "indent the line"),
            ("a: 1\nb:hush\nc: 1\n", "line ", "a colon and a space"),
            ("a: 1\n<<<<<<< HEAD\nb: hush\n", "line ", "merge conflict"),
            ("```yaml\na: hush\n```\n", "line 1", "Markdown fence"),
            ("a: {<<: hush}\n", "line 1, column 9", "<<: *NAME"),
            ("a:\n  b: hush\n  b: 2\n", "line 3, column 3: a.b", "duplicate key"),
        ],
    );
}

/// YAML takes these characters as text, so they would end up in a key or a secret.
#[test]
fn typographic_quote_or_odd_space_is_named() {
    assert_told(
        Format::Yaml,
        &[
            ("integrations:\n  a:\n    signing_secret: “${HUSH}”\n", "line 3, column 5", "typographic quote"),
            ("roles:\n\u{a0}\u{a0}ada: {}\n", "line 2, column 1", "no-break"),
            ("name:\u{a0}hush\nroles: {}\n", "line 1, column 6", "no-break"),
            ("name:\u{a0}hush\n", "line 1, column 1", "no-break"),
            ("providers: {a: {model: hush\u{200b}}}\n", "line 1, column 17", "invisible"),
        ],
    );
    assert_eq!(yaml("name: “Acme” and ‘Sons’ are 5\u{a0}km apart")["name"], "“Acme” and ‘Sons’ are 5\u{a0}km apart");
}

/// `instructions: !include prompts/ada.md`. A password that begins with `!` is a tag too, and stays unquoted.
#[test]
fn unknown_tag_is_named() {
    assert_told(
        Format::Yaml,
        &[
            (
                "roles:\n  ada:\n    instructions: !include ada.md\n",
                "line 3, column 19: roles.ada.instructions",
                "the tag !include is not supported",
            ),
            ("roles: !Merge [a]\n", "line 1, column 8: roles", "the tag !Merge"),
            ("x-a: !!python/object:os.system {}\n", "line 1, column 6", "!!python/object:os.system"),
            ("name: !hush\n", "line 1, column 7", "quote a text that begins with !"),
            ("name: !hush123 more\n", "line 1, column 7", "a tag is not supported"),
        ],
    );
}

#[test]
fn json_mistake_gets_place_reason_and_mend() {
    assert_told(
        Format::Json,
        &[
            ("{\"é\": \"hush\",\n}", "line 2, column 1: trailing comma", "remove the comma"),
            ("{\"é\": [\"hush\",]}", "line 1, column 15: trailing comma", "remove the comma"),
            ("{\n  // hush\n  \"a\": 1}", "line 2, column 3", "JSON has no comments"),
            ("{\"a\": 1 /* hush */}", "line 1, column 9", "JSON has no comments"),
            ("{'a': 'hush'}", "line 1, column 2", "double quotes only"),
            ("{a: \"hush\"}", "line 1, column 2", "put the key in double quotes"),
            ("{\"a\": “hush”}", "line 1, column 7", "typographic quote"),
            ("{\"a\":\u{a0}\"hush\"}", "line 1, column 6", "no-break"),
            ("{\"a\": hush}", "line 1, column 7", "in double quotes"),
            ("{\"a\": \"hush\"\n \"b\": 1}", "line 2, column 2", "add the comma"),
            ("{\"a\": \"C:\\hush\"}", "line 1", "backslash"),
            ("{\"a\": \"hush\nmore\"}", "line 1", "\\n"),
            ("{\"a\": 010}", "line 1", "write a number"),
            ("{\"a\": \"hush", "line 1, column 12", "ends early"),
            ("{} hush", "line 1, column 4", "after the document"),
            ("name: hush\n", "line 1", "application/yaml"),
            ("```json\n{}\n```", "line 1, column 1", "Markdown fence"),
            (" \n", "line ", "empty"),
        ],
    );
}
