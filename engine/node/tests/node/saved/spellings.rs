//! One node file in many spellings. Each gives the settings of the clean file, or a refusal that names its cause.

use crewlet::config::Broker;
use engine::env::Env;

use super::*;

/// What the clean file means.
const CLEAN: &str = "n1 [\"seats\", \"ingress\"] {\"country\": \"no\", \"gpu\": \"true\", \"rack\": \"1\", \"version\": \"1.10\"} \
                     2000 1200s embedded 8080 true Some(\"warn\")";

fn meaning(settings: &Settings) -> String {
    let Settings { node, about, lease_ttl, log, .. } = settings;
    let broker = if matches!(settings.broker, Broker::Embedded(_)) { "embedded" } else { "other" };
    let (roles, labels, api) = (&about.roles, &about.labels, settings.api.as_ref().unwrap());
    let (most, port, is_open) = (about.max_concurrent, api.port, api.anonymous_read);
    let log = log.as_ref().map(|filter| filter.trim().to_lowercase());
    format!("{node} {roles:?} {labels:?} {most} {lease_ttl:?} {broker} {port} {is_open} {log:?}")
}

/// `node.TOML`, `.YML` and `.json`, with `$schema`, numbers as labels, a port in quotes, and capitals in choices.
#[test]
fn each_kind_of_file_gives_the_same_settings() {
    let toml = "'$schema' = 'node.schema.json'\n\
        node = {id = 'n1', roles = ['Seats', ' ingress'], max_concurrent = 2_000}\n\
        coordination = {type = 'Embedded_KV', lease_ttl_seconds = 1200.0}\nstream.type = 'Embedded'\n\
        api = {port = '8080', auth.allow_anonymous_read = 'True'}\nlogging.level = 'WARN'\n";
    let toml = toml.replace("2_000}", "2_000, labels = {country = 'no', gpu = true, rack = 1, version = 1.10}}");
    let yaml = "$schema: node.schema.json\nnode:\n  id: n1\n  roles: [SEATS, Ingress]\n  max_concurrent: 2k\n  \
        labels: {country: no, gpu: true, rack: 1, version: 1.10}\ncoordination: {lease_ttl_seconds: 1200}\n\
        api: {port: \"8080\", auth: {allow_anonymous_read: yes}}\nlogging: {level: Warn}\n";
    let json = r#"{"$schema": "node.schema.json", "coordination": {"lease_ttl_seconds": 1.2e3},
        "node": {"id": "n1", "roles": ["seats", "ingress"], "max_concurrent": "2000",
            "labels": {"country": "no", "gpu": true, "rack": 1, "version": 1.10}},
        "api": {"auth": {"allow_anonymous_read": true}}, "logging": {"level": "warn"}}"#;
    let files = Files::new();
    for (name, written) in [("node.TOML", &*toml), ("node.YML", yaml), ("node.json", json)] {
        for way in WAYS {
            let loaded = files.load(name, way.bytes(written), &[]);
            assert_eq!(loaded.as_ref().map(meaning).map_err(String::as_str), Ok(CLEAN.to_owned()), "{name} {way:?}");
        }
    }
}

/// Draws the spellings of one file, and remembers the causes for which a reader may refuse it.
struct Writer {
    env: Env,
    causes: Vec<&'static str>,
}

impl Writer {
    fn pick<T: Copy>(&self, all: &[T]) -> T {
        all[usize::try_from(self.env.below(all.len() as u64)).unwrap()]
    }

    /// One of the usual spellings, or rarely one that may be refused with its cause.
    fn spell(&mut self, usual: &[&'static str], odd: &[(&'static str, &'static str)]) -> &'static str {
        if odd.is_empty() || self.env.below(12) > 0 {
            return self.pick(usual);
        }
        let (spelling, cause) = self.pick(odd);
        self.causes.push(cause);
        spelling
    }

    fn choice(&self, word: &str) -> String {
        let letters: String =
            word.chars().map(|letter| self.pick(&[letter, letter, letter.to_ascii_uppercase()])).collect();
        format!("\"{}{letters}{}\"", self.pick(&["", "", " "]), self.pick(&["", "", " "]))
    }

    /// The sections of the file, with values that TOML and YAML write alike.
    fn sections(&mut self) -> Vec<(&'static str, Vec<(&'static str, String)>)> {
        let id = self.spell(&["\"n1\"", "'n1'", "'${ID}'"], &[("' n1'", "a letter or digit")]);
        let most = self.spell(
            &["2000", "2_000", "2e3", "2000.0", "'2000'", "' 2000 '", "'2k'", "+2000", "'${MOST}'"],
            &[
                ("2.000", "ambiguous"),
                ("'2,000'", "ambiguous"),
                ("'2.000'", "ambiguous"),
                ("'2 000'", "only _ separates"),
                ("-2000", "max_concurrent"),
            ],
        );
        let ttl = self.spell(
            &["1200", "1.2e3", "'1200'", "1_200", "'20m'", "'${TTL}'"],
            &[("'20 x'", "lease_ttl_seconds"), ("1.200", "ambiguous")],
        );
        let port_key = self.spell(&["port"], &[("Port", "did you mean port?"), ("PORT", "did you mean port?")]);
        // The value of an unknown key is not read.
        let odd = if port_key == "port" { &[("':8080'", "api.port")][..] } else { &[] };
        let port = self.spell(&["8080", "'8080'", "\"8080\""], odd);
        let open = self.spell(&["true", "'true'", "'TRUE'", "'yes'"], &[("'1x'", "true or false")]);
        let labels = [
            ("country", &["'no'"][..]),
            ("gpu", &["true", "'true'"]),
            ("rack", &["1", "'1'"]),
            ("version", &["1.10", "'1.10'"]),
        ];
        let roles = format!("[{}, {}]", self.choice("seats"), self.choice("ingress"));
        vec![
            ("node", vec![("id", id.into()), ("roles", roles), ("max_concurrent", most.into())]),
            ("node.labels", labels.iter().map(|(name, all)| (*name, self.pick(all).to_owned())).collect()),
            ("coordination", vec![("type", self.choice("embedded-kv")), ("lease_ttl_seconds", ttl.into())]),
            ("stream", vec![("type", self.choice("embedded"))]),
            ("api", vec![(port_key, port.into())]),
            ("api.auth", vec![("allow_anonymous_read", open.into())]),
            ("logging", vec![("level", self.choice("warn"))]),
        ]
    }

    /// The name and the text of the file.
    fn file(&mut self) -> (&'static str, String) {
        let name = self.pick(&["a.toml", "a.TOML", "a.Toml", "a.yaml", "a.YML", "a.yml"]);
        let (is_toml, indent) = (name.to_lowercase().ends_with("toml"), self.pick(&["  ", "    "]));
        let mut lines = vec![self.pick(&["", "# n\u{e9}ud"]).to_owned()];
        for (section, keys) in self.sections() {
            let above = indent.repeat(section.matches('.').count());
            let last = section.rsplit('.').next().unwrap();
            lines.push(if is_toml { format!("[{section}]") } else { format!("{above}{last}:") });
            for (key, value) in keys {
                lines.push(match is_toml {
                    true => format!("{}{key}{}{value}", self.pick(&["", "\t", " "]), self.pick(&["=", " = ", "\t=  "])),
                    false => format!("{above}{indent}{key}{}{value}", self.pick(&[": ", ":   ", " : "])),
                });
            }
        }
        let ends = ["\n", "\n", "  \n", " # note\n", "\n\n"];
        let text: String = lines.iter().map(|line| format!("{line}{}", self.pick(&ends))).collect();
        (name, self.pick(&[&*text, text.trim_end()]).to_owned())
    }
}

/// Encodings, line ends, letter case, spaces and spellings of numbers, drawn from a seed.
#[test]
fn node_file_saved_again_is_read_alike_or_refused_with_its_cause() {
    let (files, mut refused) = (Files::new(), 0);
    for seed in 0..400 {
        let mut writer = Writer { env: Env::seeded(seed), causes: Vec::new() };
        let ((name, written), way) = (writer.file(), writer.pick(&WAYS));
        let end = writer.pick(&["", "\r", "\n", "\r\n"]);
        let (id, most) = (format!("n1{end}"), format!("2000{end}"));
        match files.load(name, way.bytes(&written), &[("ID", &id), ("MOST", &most), ("TTL", "20m")]) {
            Ok(settings) => assert_eq!(meaning(&settings), CLEAN, "seed {seed}, {way:?}:\n{written}"),
            Err(told) => {
                let has_causes = !writer.causes.is_empty() && writer.causes.iter().all(|cause| told.contains(cause));
                assert!(has_causes && told.contains("line "), "seed {seed}, {way:?}: {told}\n{written}");
                refused += 1;
            }
        }
    }
    assert!((40..200).contains(&refused), "{refused} files were refused");
}
