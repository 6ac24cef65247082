//! Checks the documentation against the source tree: links, names and promises must exist.
//!
//! It checks paths, flags, snake_case names and our environment variables in backticks, and flags in command blocks.

mod slots;
mod tidy;

use std::collections::BTreeSet;

use tidy::tree::{self, File};

/// Flags of other programs in the documentation.
const FOREIGN_FLAGS: [&str; 19] = [
    "--lib",
    "--no-deps",
    "--data-binary",
    "--foreground",
    "--git",
    "--no-default-features",
    "--example",
    "--path",
    "--help",
    "--release",
    "--workspace",
    "--features",
    "--locked",
    "--version",
    "--bench",
    "--test",
    "--nocapture",
    "--ignored",
    "--include-ignored",
];

/// Names of NATS and of a generated client, which appear in no source here.
const FOREIGN_NAMES: [&str; 8] = [
    // A kind of tokio runtime.
    "current_thread",
    // The specification has these four.
    "config_revision_activated",
    "maintenance_duty_claim_failed",
    "inbox_attached",
    "inbox_detached",
    "subject_delete_marker_ttl",
    "client_advertise",
    "raise_on_unexpected_status",
];

/// Text that no file may contain. Names of private notes are concatenated, so that this file passes too.
fn forbidden() -> Vec<String> {
    let words = [
        concat!("iss", "ue #"),
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("/wo", "rk/"),
        concat!("/tmp", "/w/"),
    ];
    let notes =
        ["coordination·.txt", "control-plane·.txt", "records·.md", "seats·.md", "surface·.md", "nats·.md", "cases·.md"];
    let whole = |name: &str| name.replace('·', "");
    words.into_iter().map(str::to_owned).chain(notes.into_iter().map(whole)).collect()
}

fn pages() -> Vec<File> {
    tree::files(&[".md"])
}

type Line<'a> = (usize, &'a str);

/// The lines of a page outside its code blocks, and those inside.
fn lines(page: &File) -> (Vec<Line<'_>>, Vec<Line<'_>>) {
    let mut inside = false;
    let (mut prose, mut blocks) = (Vec::new(), Vec::new());
    for (number, line) in (1..).zip(page.text.lines()) {
        if line.starts_with("```") {
            inside = !inside;
        } else if inside {
            blocks.push((number, line));
        } else {
            prose.push((number, line));
        }
    }
    assert!(!inside, "{}: a block of code that does not end", page.path);
    (prose, blocks)
}

/// Text in backticks, with its line number.
fn spans(page: &File) -> Vec<Line<'_>> {
    let (prose, _) = lines(page);
    let mut found = Vec::new();
    for (number, line) in prose {
        let parts: Vec<&str> = line.split('`').collect();
        assert!(parts.len() % 2 == 1, "{}:{number}: a backtick without its partner", page.path);
        found.extend(parts.into_iter().skip(1).step_by(2).map(|span| (number, span)));
    }
    found
}

/// The link targets of a line, from `](…)`.
fn links(line: &str) -> impl Iterator<Item = &str> {
    line.split("](").skip(1).filter_map(|rest| rest.split(')').next())
}

fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c.to_ascii_lowercase() }).collect()
}

fn is_snake(name: &str) -> bool {
    name.contains('_')
        && name
            .split('_')
            .all(|word| !word.is_empty() && word.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()))
}

fn sources() -> String {
    let all = tree::files(&[".rs", "report.schema.json", "github-workflow.yml"]);
    all.into_iter()
        .filter(|file| {
            file.path.strip_prefix("tests/tests/").is_none_or(|it| it == "contract.rs" || it.starts_with("cluster/"))
        })
        .map(|file| file.text)
        .collect()
}

fn declared_flags() -> BTreeSet<String> {
    let mut flags = BTreeSet::new();
    for file in tree::files(&[".rs"]) {
        let mut long = false;
        for line in file.text.lines().map(str::trim) {
            if let Some(rest) = line.strip_prefix("#[arg(long = \"") {
                flags.insert(format!("--{}", rest.split('"').next().unwrap_or_default()));
            } else if line.starts_with("#[arg(") {
                long |= line.contains("long");
            } else if long
                && !line.starts_with("#[")
                && let Some((field, _)) = line.split_once(':')
            {
                let name = field.rsplit(' ').next().unwrap_or_default();
                flags.insert(format!("--{}", name.replace('_', "-")));
                long = false;
            }
        }
    }
    flags
}

#[test]
fn every_link_leads_somewhere() {
    for page in pages() {
        let dir = std::path::Path::new(&page.path).parent().expect("a file lies somewhere");
        for (number, line) in lines(&page).0 {
            for link in links(line).filter(|link| !link.starts_with("https://")) {
                let (path, fragment) = link.split_once('#').unwrap_or((link, ""));
                let target =
                    if path.is_empty() { page.path.clone() } else { dir.join(path).to_string_lossy().into_owned() };
                assert!(tree::top().join(&target).exists(), "{}:{number}: {link} is not there", page.path);
                if fragment.is_empty() {
                    continue;
                }
                let text = tree::read(&target);
                let there =
                    |line: &str| line.starts_with('#') && anchor(line.trim_start_matches('#').trim()) == fragment;
                assert!(text.lines().any(there), "{}:{number}: {link} has no such heading", page.path);
            }
        }
    }
}

/// Every user of a host can list the arguments of its processes.
#[test]
fn no_command_has_a_credential_in_its_arguments() {
    for page in pages() {
        for (number, line) in lines(&page).1.into_iter().chain(spans(&page)) {
            let url = line.split_once("--url ").and_then(|(_, rest)| rest.split(' ').next()).unwrap_or_default();
            let has_password = url.contains('@') || url.contains("$(");
            let has_token = line.contains("-H \"Authorization") || line.contains("-H \"$auth");
            assert!(!has_password && !has_token, "{}:{number}: {line}", page.path);
        }
    }
}

#[test]
fn every_path_named_is_there() {
    let known = [".rs", ".md", ".toml", ".json", ".html"];
    let mut checked = 0;
    for page in pages() {
        for (number, span) in spans(&page) {
            let is_path = span.contains('/') && !span.contains([' ', '<', '*', '{']);
            if is_path && (known.iter().any(|ending| span.ends_with(ending)) || span.starts_with(".ci/")) {
                assert!(tree::top().join(span).exists(), "{}:{number}: {span} is not there", page.path);
                checked += 1;
            }
        }
    }
    assert!(checked > 5, "only {checked} paths were found: is the convention still the documentation's?");
}

#[test]
fn every_flag_named_is_declared() {
    let declared = declared_flags();
    assert!(declared.contains("--seats") && declared.contains("--store-dir"), "{declared:?}");
    let features = tree::read("engine/Cargo.toml") + &tree::read("loadgen/Cargo.toml");
    for page in pages() {
        let spans = spans(&page);
        let (_, blocks) = lines(&page);
        let commands = blocks.into_iter().filter(|(_, line)| line.trim_start().starts_with("cargo "));
        for (number, text) in spans.into_iter().chain(commands) {
            let words: Vec<&str> = text.split_whitespace().collect();
            for (at, word) in words
                .iter()
                .enumerate()
                .filter(|(_, word)| word.starts_with("--") && word.contains(char::is_alphanumeric))
            {
                let known = FOREIGN_FLAGS.contains(word) || declared.contains(*word);
                assert!(known, "{}:{number}: no command line declares {word}", page.path);
                if *word == "--features" {
                    let feature = words.get(at + 1).expect("a feature is named");
                    let feature = feature.split_once('/').map_or(*feature, |(_package, feature)| feature);
                    assert!(
                        features.contains(&format!("\n{feature} = ")),
                        "{}:{number}: no feature {feature}",
                        page.path
                    );
                }
            }
        }
    }
}

#[test]
fn every_name_is_in_the_sources() {
    let sources = sources();
    let words: BTreeSet<&str> = sources.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').collect();
    let mut checked = 0;
    for page in pages() {
        for (number, span) in spans(&page) {
            let name = span.split([':', '=', ' ']).next().unwrap_or_default();
            let ours = is_snake(name) || name.starts_with("CREWLET_");
            if ours && !FOREIGN_NAMES.contains(&name) {
                assert!(words.contains(name), "{}:{number}: no source says {name}", page.path);
                checked += 1;
            }
        }
    }
    assert!(checked > 30, "only {checked} names were found");
}

/// The arguments of a macro, from the text behind its opening bracket.
fn arguments(call: &str) -> &str {
    let mut depth = 1;
    let end = call.find(|letter: char| {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        depth == 0
    });
    &call[..end.unwrap_or(call.len())]
}

/// The reference explains every event that the default filter logs.
#[test]
fn every_event_is_explained() {
    let page = tree::read("docs/reference/log-events.md");
    let mut events = BTreeSet::new();
    for file in tree::files(&[".rs"]).into_iter().filter(|file| file.path.contains("/src/")) {
        for level in ["error", "warn", "info"] {
            for call in file.text.split(&format!("tracing::{level}!(")).skip(1) {
                let texts = arguments(call).split('"').skip(1).step_by(2);
                let event =
                    texts.map(|text| text.split(':').next().unwrap_or_default()).filter(|text| is_snake(text)).last();
                events.extend(event.filter(|event| *event != "nats_server").map(str::to_owned));
            }
        }
    }
    assert!(events.len() > 30, "{events:?}");
    for event in events {
        assert!(page.contains(&format!("`{event}`")), "docs/reference/log-events.md does not explain {event}");
    }
}

/// Comments, messages and deployment files name pages too.
#[test]
fn every_page_named_in_a_source_is_there() {
    let files = tree::files(&[".rs", ".js", ".py", ".yml", ".yaml", ".service", "Containerfile"]);
    let mut checked = 0;
    for file in files.iter().filter(|file| !file.path.starts_with("tests/released/")) {
        for word in file.text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"/.-".contains(letter)) {
            let path = word.trim_end_matches('.');
            if path.starts_with("docs/") && path.contains(".md") {
                assert!(tree::top().join(path).exists(), "{}: {path} is not there", file.path);
                checked += 1;
            }
        }
    }
    assert!(checked > 100, "only {checked} paths were found");
}

/// Programs, alerts and deployment files print these paths. A test of the alerts checks the runbook's headings.
#[test]
fn printed_paths_lead_to_their_answers() {
    for (page, heading) in [
        ("certificates", "Renew a certificate"),
        ("deploy", "systemd"),
        ("deploy", "Kubernetes"),
        ("monitoring", "Scrape the nodes"),
        ("runbook", "CrewletNoQuorum"),
        ("secrets", "A key is missing"),
    ] {
        assert!(
            tree::read(&format!("docs/operating/{page}.md")).contains(&format!("# {heading}\n")),
            "{page}: {heading}"
        );
    }
}

#[test]
fn the_check_runs_what_the_readme_says() {
    const RUN: &str = "cargo run --locked --release -p loadgen --no-default-features -- fleet";
    let (readme, check) = (tree::read("README.md"), tree::read(".ci/run"));
    for (command, step) in [("cargo test-all", "cargo test-all"), (RUN, "\"$target/debug/loadgen\" fleet")] {
        assert!(readme.lines().any(|line| line == command), "README.md does not say {command}");
        assert!(check.contains(&format!("\nrun {step}")), ".ci/run does not run {command}");
    }
}

#[test]
fn nothing_private_is_named() {
    let forbidden = forbidden();
    for file in tree::files(&[".md", ".rs", ".toml", ".html", ".json", ".ci/run"]) {
        for (number, line) in (1..).zip(file.text.lines()) {
            for word in &forbidden {
                assert!(!line.contains(word), "{}:{number} says {word:?}", file.path);
            }
        }
    }
}

/// The README shows a program that the tests run.
#[test]
fn the_readme_quotes_the_lock_example() {
    let example = tree::read("engine/examples/lock.rs");
    let program = example.split_once("\n\n").expect("a header").1;
    assert!(tree::read("README.md").contains(program), "README.md has another program than engine/examples/lock.rs");
}

/// The README links the index, and the index links every page.
#[test]
fn the_index_links_every_page() {
    assert!(links(&tree::read("README.md")).any(|link| link == "docs/README.md"), "README.md does not link the index");
    let index = tree::read("docs/README.md");
    let linked: BTreeSet<&str> = links(&index).filter_map(|link| link.split('#').next()).collect();
    for page in pages() {
        let Some(path) = page.path.strip_prefix("docs/") else { continue };
        if path != "README.md" {
            assert!(linked.contains(path), "docs/README.md does not link {path}");
        }
    }
}

#[test]
fn the_readme_is_short() {
    assert!(tree::read("README.md").lines().count() <= 150);
}
