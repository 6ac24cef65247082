//! `crewlet check`, and what the commands say about a document before they need a node.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::*;

struct Files(TempDir);

impl Files {
    fn with(files: &[(&str, &[u8])]) -> Files {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, bytes)| fs::write(dir.path().join(name), bytes).unwrap());
        Files(dir)
    }

    /// The exit code, and standard output followed by standard error.
    fn run(&self, args: &[&str], input: Option<&str>) -> (i32, String) {
        let input = input.map_or_else(Stdio::null, |name| File::open(self.0.path().join(name)).unwrap().into());
        let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
        command.args(args).current_dir(self.0.path()).env_clear().env("HOME", self.0.path()).stdin(input);
        let output = command.output().unwrap();
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// Asserts the exit code, and how each line begins.
    fn assert_lines(&self, args: &[&str], code: i32, beginnings: &[&str]) {
        let (exit, told) = self.run(args, None);
        let fit = told.lines().zip(beginnings).all(|(line, beginning)| line.starts_with(beginning));
        assert!(exit == code && fit && told.lines().count() == beginnings.len(), "exit {exit}:\n{told}");
    }
}

const FLAWED: &str = "name: Acme
budget:
  day: 500.000
x-seat: &seat
  max_rounds: 0
roles:
  ada:
    <<: *seat
    instructions: !include ada.md
    titel: Desk
  bob:
    <<: *seat
    schedules: {s: {cron: '0 9 * * *'}}
    tools: [a/, b/]
name: again
";

#[test]
fn check_lists_all_problems_once_with_line_and_column() {
    Files::with(&[("c.yaml", FLAWED.as_bytes())]).assert_lines(
        &["check", "c.yaml"],
        2,
        &[
            "c.yaml:3:3: budget.day: 500.000 is ambiguous",
            "c.yaml:5:3: roles.ada.max_rounds: a whole number from 1",
            "c.yaml:9:19: roles.ada.instructions: the tag !include",
            "c.yaml:10:5: roles.ada.titel: unknown key; did you mean title?",
            "c.yaml:13:17: roles.bob.schedules.s.message: missing",
            "c.yaml:14:13: roles.bob.tools[0]: SERVER or SERVER/TOOL",
            "c.yaml:14:17: roles.bob.tools[1]: SERVER or SERVER/TOOL",
            "c.yaml:15:1: name: duplicate key",
        ],
    );
}

/// Columns count characters, in every encoding. The extension counts in any letter case.
#[test]
fn check_places_problems_in_json_and_toml() {
    let json = utf16("{\"name\": \"é\", \"roles\": {\r\n  \"a.é\": {\"title\": []}}}");
    let toml = "[api]\nport = 80800\n[[secrets.keys]]\nid = \"a\"\nmaterial = \"${K}\"\n  colour = 1\n[node]\nmax_concurrent = 1.000\n";
    let files = Files::with(&[("c.JSON", &json), ("n.TOML", toml.as_bytes()), ("d.JSON", b"{\"name\": 1,}")]);
    files.assert_lines(
        &["check", "c.JSON", "n.TOML", "d.JSON", "none.yaml"],
        2,
        &[
            "c.JSON:2:3: roles[\"a.é\"]: a name here is",
            "c.JSON:2:11: roles[\"a.é\"].title: a text",
            "n.TOML:2:1: api.port",
            "n.TOML:6:3: secrets.keys[0].colour: unknown key",
            "n.TOML:8:1: node.max_concurrent: 1.000 is ambiguous",
            "d.JSON:1:12: trailing comma",
            "none.yaml:1:1: No such file",
        ],
    );
}

#[test]
fn check_passes_valid_files_with_their_warnings() {
    let company =
        "name: “Acme”\nproviders:\n  a:\n    base_url: https://a.example\n    model: m\n    api_keys: [hush]\n";
    let files = Files::with(&[("c.YML", company.as_bytes()), ("n.yaml", b"node: {id: 007, labels: {country: no}}\n")]);
    files.assert_lines(
        &["check", "c.YML", "n.yaml"],
        0,
        &[
            "c.YML:1:1: warning: name: the value has a typographic quote",
            "c.YML:6:16: warning: providers.a.api_keys[0]: the document states this value itself",
            "c.YML: a valid company document",
            "n.yaml: a valid node file",
        ],
    );
    fs::rename(files.0.path().join("n.yaml"), files.0.path().join("n.conf")).unwrap();
    files.assert_lines(
        &["check", "n.conf"],
        0,
        &["n.conf:1:1: warning: `crewlet run` needs a name", "n.conf: a valid"],
    );
    assert_eq!(fs::read_dir(files.0.path()).unwrap().count(), 2, "the check writes nothing");
}

#[test]
fn check_names_an_empty_file_a_bare_seat_and_a_company_in_toml() {
    let toml = b"name = \"a\"\n[roles.ada]\n";
    let files = Files::with(&[("e.yaml", b"# later\n"), ("s.yaml", b"name: a\nroles:\n  ada:\n"), ("c.toml", toml)]);
    let lines = ["e.yaml:1:1: the file is empty", "s.yaml:3:3: roles.ada: null; it is an object. Write {}"];
    files.assert_lines(&["check", "e.yaml", "s.yaml"], 2, &lines);
    let lines = ["c.toml:1:1: a company document is YAML or JSON"];
    files.assert_lines(&["check", "--kind", "company", "c.toml"], 2, &lines);
}

/// What `crewlet config show` printed.
#[test]
fn check_warns_of_a_mask_that_only_a_node_can_resolve() {
    let shown = "name: a\nroles: {a: {}}\nintegrations:\n  i:\n    seat: a\n    signing_secret: ${S}\n    register: {url: <redacted>}\npublic_url: https://a.example\n";
    let lines = ["c.yaml:7:16: warning: integrations.i.register.url: a mask", "c.yaml: a valid company document"];
    Files::with(&[("c.yaml", shown.as_bytes())]).assert_lines(&["check", "c.yaml"], 0, &lines);
}

#[test]
fn check_reads_standard_input_and_answers_in_json() {
    let files = Files::with(&[("toml", b"# a node\n[api]\nport = 1\n"), ("neither", b"nmae: a\n")]);
    let answer = |args: &[&str], input| {
        let (exit, told) = files.run(&[&["check", "-", "--output", "json"], args].concat(), Some(input));
        (exit, serde_json::from_str::<Value>(&told).unwrap())
    };
    let file = json!({"file": "<stdin>", "kind": "node", "valid": true, "problems": [], "warnings": []});
    assert_eq!(answer(&[], "toml"), (0, json!({"valid": true, "files": [file]})));
    let (exit, unknown) = answer(&[], "neither");
    assert!(exit == 2 && unknown["files"][0]["problems"][0]["rule"].as_str().unwrap().contains("--kind"), "{unknown}");
    let (exit, company) = answer(&["--kind", "company"], "neither");
    let slip = json!({"line": 1, "column": 1, "path": "nmae", "rule": "unknown key; did you mean name?"});
    assert!(exit == 2 && company["files"][0]["problems"].as_array().unwrap().contains(&slip), "{company}");
}

#[test]
fn check_refuses_a_document_that_no_revision_can_hold() {
    let env = engine::env::Env::seeded(1);
    let noise: String = (0..140_000).map(|_| format!("{:016x}", env.random())).collect();
    let files = Files::with(&[("c.json", json!({"name": "a", "x-noise": noise}).to_string().as_bytes())]);
    files.assert_lines(&["check", "c.json"], 2, &["c.json:1:1: the compressed document has"]);
}

#[test]
fn check_of_a_text_with_endless_mistakes_says_where_it_stopped() {
    let of = |count: usize| format!("name: a\nx-a:\n{}", "- !a b\n".repeat(count));
    let files = Files::with(&[("few.yaml", of(999).as_bytes()), ("many.yaml", of(100_000).as_bytes())]);
    assert_eq!(files.run(&["check", "few.yaml"], None).1.lines().count(), 999);
    let (exit, told) = files.run(&["check", "many.yaml"], None);
    assert!(exit == 2 && told.contains("many.yaml:3:3: ") && told.contains("the limit of 1000 problems"), "{told}");
}

/// A file of 600 MB, a device without end, and standard input. The listener shows that nothing is sent.
#[test]
fn document_above_the_limit_is_refused_with_its_size_before_it_is_sent() {
    let files = Files::with(&[]);
    File::create(files.0.path().join("huge.yaml")).unwrap().set_len(600 << 20).unwrap();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let api = format!("--api=http://{}", listener.local_addr().unwrap());
    for command in [&["check"][..], &["config", "plan", &api], &["config", "apply", &api], &["run", "--company"]] {
        let (exit, told) = files.run(&[command, &["huge.yaml"]].concat(), None);
        assert!(
            exit == 2 && told.contains("huge.yaml") && told.contains("has 600 MiB, and the limit is 4 MiB"),
            "{told}"
        );
        let (exit, told) = files.run(&[command, &["/dev/zero"]].concat(), None);
        assert!(exit == 2 && told.contains("the limit of 4 MiB"), "{told}");
    }
    let (exit, told) = files.run(&["config", "apply", &api, "-"], Some("huge.yaml"));
    assert!(exit == 2 && told.contains("<stdin>: the input is larger than the limit of 4 MiB"), "{told}");
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}
