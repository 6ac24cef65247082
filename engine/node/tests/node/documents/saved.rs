//! Seeded properties: a document that is saved in another way reads as the clean one, and a damaged one breaks nothing.

use engine::env::Env;

use super::*;

const SEEDS: u64 = 400;

/// Texts that a YAML parser would take for something else.
const TRICKY: [&str; 14] =
    ["no", "Y", "off", "true", "1", "007", "1.10", "1e3", "0x10", "1:30", "500.000", "2026-01-02", "Café ☕", "a  b"];

fn pick<T: Clone>(env: &Env, of: &[T]) -> T {
    of[env.below(of.len() as u64) as usize].clone()
}

fn company(env: &Env) -> Value {
    let text = || pick(env, &TRICKY);
    let count = || (1 + env.below(999)) * pick(env, &[1, 1_000, 1_000_000]);
    let seat = |name: &str| {
        let seat = json!({"title": text(), "budget": {"day": count()}, "placement": {"labels": {"on": text()}}});
        (name.to_owned(), seat)
    };
    let server =
        json!({"command": text(), "args": [text(), text()], "env": {"N": text()}, "shared": env.below(2) == 0});
    let roles: Value = ["ada", "no", "1"].into_iter().take(1 + env.below(3) as usize).map(seat).collect();
    json!({"name": text(), "budget": {"month": count()}, "mcp_servers": {"wiki": server}, "roles": roles})
}

/// Writes a document with random choices, and notes whether one of them has two readings.
struct Writer<'a> {
    env: &'a Env,
    is_ambiguous: bool,
}

impl Writer<'_> {
    fn count(&mut self, count: u64) -> String {
        let digits = count.to_string();
        let mut groups: Vec<&str> = digits.as_bytes().rchunks(3).map(|group| str::from_utf8(group).unwrap()).collect();
        groups.reverse();
        match self.env.below(12) {
            0 => groups.join("_"),
            1 if groups.len() == 2 => {
                self.is_ambiguous = true;
                groups.join(pick(self.env, &[".", ","]))
            }
            2 => format!("{count}.0"),
            3 => format!("{:e}", count as f64),
            4 if count.is_multiple_of(1_000) => format!("{}{}", count / 1_000, pick(self.env, &["k", "K", " k"])),
            5 => format!("+{count}"),
            6 => format!("00{count}"),
            _ => digits,
        }
    }

    fn scalar(&mut self, value: &Value, format: Format, in_flow: bool) -> String {
        let text = match value {
            Value::Number(count) => self.count(count.as_u64().unwrap()),
            Value::Bool(true) => pick(self.env, &["true", "True", "TRUE", "yes", "On"]).to_owned(),
            Value::Bool(false) => pick(self.env, &["false", "False", "FALSE", "no", "Off"]).to_owned(),
            _ => value.as_str().unwrap().to_owned(),
        };
        let may_be_bare = match format {
            Format::Json => serde_json::from_str::<Value>(&text).is_ok(),
            Format::Yaml => !(in_flow && text.contains(',')),
        };
        match self.env.below(4) {
            0 if format == Format::Yaml => format!("'{text}'"),
            1.. if may_be_bare => text,
            _ => json!(text).to_string(),
        }
    }

    fn flow(&mut self, value: &Value, format: Format) -> String {
        let gap = pick(self.env, &[" ", "  ", if format == Format::Json { "\n\t" } else { " " }]);
        match value {
            Value::Array(items) => {
                let items: Vec<_> = items.iter().map(|item| self.flow(item, format)).collect();
                format!("[{}]", items.join(&format!(",{gap}")))
            }
            Value::Object(entries) => {
                let entries = entries.iter().map(|(key, entry)| format!("\"{key}\":{gap}{}", self.flow(entry, format)));
                format!("{{{gap}{}}}", entries.collect::<Vec<_>>().join(&format!("{gap},")))
            }
            _ => self.scalar(value, format, true),
        }
    }

    fn block(&mut self, value: &Value, indent: &str) -> String {
        let end = pick(self.env, &["\n", "  \n", " # note\n", "\n\n"]);
        let deeper = format!("{indent}{}", pick(self.env, &[" ", "  ", "    "]));
        match value {
            Value::Object(entries) if indent.is_empty() || self.env.below(4) > 0 => {
                let entry = |(key, entry)| {
                    format!("{indent}{key}{}:{}", pick(self.env, &["", " "]), self.block(entry, &deeper))
                };
                format!("{end}{}", entries.iter().map(entry).collect::<String>())
            }
            Value::Array(items) if self.env.below(2) > 0 => {
                let item = |item| format!("{indent}-{}", self.block(item, &deeper));
                format!("{end}{}", items.iter().map(item).collect::<String>())
            }
            Value::Object(_) | Value::Array(_) => format!(" {}{end}", self.flow(value, Format::Yaml)),
            _ => format!("  {}{end}", self.scalar(value, Format::Yaml, false)),
        }
    }

    fn document(&mut self, value: &Value, format: Format) -> String {
        let text = match format {
            Format::Json => self.flow(value, format),
            Format::Yaml => {
                let (begin, end) = (pick(self.env, &["", "---\n"]), pick(self.env, &["", "---\n", "...\n"]));
                format!("{begin}{}{end}", self.block(value, ""))
            }
        };
        text.replace('\n', pick(self.env, &["\n", "\r\n"]))
    }
}

fn encode(env: &Env, text: &str) -> Vec<u8> {
    let marked = format!("\u{feff}{text}");
    match env.below(4) {
        0 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        1 => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        2 => marked.into(),
        _ => text.into(),
    }
}

#[test]
fn document_saved_in_another_way_reads_as_the_clean_one() {
    let mut asked = 0;
    for seed in 0..SEEDS {
        let env = Env::seeded(seed);
        let (clean, format) = (company(&env), pick(&env, &[Format::Json, Format::Yaml]));
        let mut writer = Writer { env: &env, is_ambiguous: false };
        let text = writer.document(&clean, format);
        match read(&encode(&env, &text), format) {
            Ok(value) => assert!(value == clean && !writer.is_ambiguous, "seed {seed}: {value} from {text}"),
            Err(error) => {
                assert!(writer.is_ambiguous && error.rule.contains("is ambiguous"), "seed {seed}: {error} in {text}");
                asked += 1;
            }
        }
    }
    assert!((1..SEEDS / 4).contains(&asked), "{asked} documents were ambiguous");
}

#[test]
fn damaged_document_is_read_or_refused_with_a_place_and_without_its_secret() {
    let marks =
        ["\t", "\n", " ", ":", ": ", "\"", "'", "[", "]", "{", "}", ",", "*", "&", "!", "#", "\\", "|", "- ", "“", "%"];
    let mut refused = 0;
    for seed in 0..SEEDS * 2 {
        let env = Env::seeded(seed);
        let (mut clean, format) = (company(&env), pick(&env, &[Format::Json, Format::Yaml]));
        clean["mcp_servers"]["wiki"]["env"]["N"] = "7hush7hush7".into();
        let mut text = Writer { env: &env, is_ambiguous: false }.document(&clean, format);
        let near_the_secret = text.find("7hush").unwrap() - env.below(3) as usize;
        let at = text.floor_char_boundary(pick(&env, &[near_the_secret, env.below(text.len() as u64) as usize]));
        text.insert_str(at, pick(&env, &marks));
        if let Err(error) = read(text.as_bytes(), format) {
            assert!(error.place.starts_with("line ") && !error.rule.contains("hush"), "seed {seed}: {error}");
            refused += 1;
        }
    }
    assert!(refused > SEEDS / 2, "only {refused} documents were refused");
}
