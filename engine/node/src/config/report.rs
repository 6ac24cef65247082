//! Collects what is wrong or doubtful in a node file, and checks a file without starting its node.
//!
//! A value that this machine lacks stops a node, but is only a warning in a check: a CI has no secrets. Such a value gets a
//! stand-in, and what later rules say about the stand-in is dropped. Tests: `engine/node/tests/node/saved/check.rs`.

use std::io::{self, ErrorKind};
use std::path::Path;

use nodeproto::company::Problem;
use nodeproto::node_file::NodeFile;
use serde_json::{Map, Value};

use super::{Broker, Resolver, Settings, process_variable};

/// What a check has found.
pub(crate) struct Checked {
    /// What stops the node on every machine.
    pub(crate) problems: Vec<Problem>,
    /// What has no effect, and what this machine lacks.
    pub(crate) warnings: Vec<Problem>,
}

/// Checks the value of a node file. It makes no directory, token or key. Relative paths begin at the directory of `file`.
pub(crate) fn check(value: &Value, file: Option<&Path>) -> Checked {
    let base = file.and_then(Path::parent).map(Path::to_owned).unwrap_or_default();
    let mut resolver = Resolver::new(value.clone(), base, &process_variable, true);
    resolver.resolve();
    let Resolver { problems, lacks, warnings, .. } = resolver;
    let lacks =
        lacks.into_iter().map(|Problem { path, rule }| Problem { path, rule: format!("{rule}; the node needs it") });
    Checked { problems: sorted(problems), warnings: sorted(warnings.into_iter().chain(lacks).collect()) }
}

pub(super) fn sorted(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.sort();
    problems.dedup();
    problems
}

/// A problem's path without the value that may follow it.
fn key_of(path: &str) -> &str {
    path.split_once(" = ").map_or(path, |(key, _)| key)
}

impl Resolver<'_> {
    pub(super) fn refuse(&mut self, path: impl Into<String>, rule: impl Into<String>) {
        let path = path.into();
        if !self.is_unknown(key_of(&path)) {
            self.problems.push(Problem { path, rule: rule.into() });
        }
    }

    pub(super) fn warn(&mut self, path: impl Into<String>, rule: impl Into<String>) {
        let path = path.into();
        if !self.is_unknown(key_of(&path)) {
            self.warnings.push(Problem { path, rule: rule.into() });
        }
    }

    /// Refuses a value that gets a stand-in.
    pub(super) fn unusable(&mut self, path: impl Into<String>, rule: impl Into<String>) {
        let path = path.into();
        self.refuse(&*path, rule);
        self.unknown.insert(key_of(&path).to_owned());
    }

    /// Reports a variable or a file that this machine lacks.
    pub(super) fn lack(&mut self, path: impl Into<String>, rule: impl Into<String>) {
        let path = path.into();
        if self.unknown.insert(key_of(&path).to_owned()) {
            self.lacks.push(Problem { path, rule: rule.into() });
        }
    }

    /// A file with wrong content is a mistake on every machine. One that is missing may exist where the node runs.
    pub(super) fn unreadable(&mut self, path: String, error: &io::Error) {
        match error.kind() {
            ErrorKind::InvalidData | ErrorKind::FileTooLarge | ErrorKind::IsADirectory => {
                self.unusable(path, error.to_string())
            }
            _ => self.lack(path, error.to_string()),
        }
    }

    /// Whether a key's value is a stand-in, or has one.
    fn is_unknown(&self, key: &str) -> bool {
        let has_part = || self.unknown.iter().any(|unknown| unknown.starts_with(key));
        self.unknown.contains(key)
            || self.unknown.contains(&format!("{key}_file"))
            || (["stream.urls", "stream.cluster.peers"].contains(&key) && has_part())
    }

    /// Whether the node will start with these settings, so that it may make its files.
    pub(super) fn will_start(&self) -> bool {
        !self.is_check && self.problems.is_empty() && self.lacks.is_empty()
    }

    /// Cuts a file with problems down to the sections without one, so that a check can apply the later rules to them.
    pub(super) fn sound_sections(&mut self, value: &mut Value) -> Option<NodeFile> {
        let sections = value.as_object().filter(|_| self.is_check)?;
        let is_sound = |(name, section): &(String, Value)| {
            NodeFile::read(&Map::from_iter([(name.clone(), section.clone())]).into()).is_ok()
        };
        // `coordination` has no later rule, and may contradict `stream`.
        let names = ["node", "stream", "store", "secrets", "api", "logging"].into_iter();
        *value =
            names.filter_map(|name| Some((name.to_owned(), sections.get(name)?.clone()))).filter(is_sound).collect();
        // The file may give a path where the default now stands.
        for (section, key) in [("store", "store.path"), ("stream", "stream.store_dir")] {
            if value.get(section).is_none() {
                self.unknown.insert(key.to_owned());
            }
        }
        NodeFile::read(value).ok()
    }

    /// The rules that a node meets only later, when it starts its broker and joins its fleet.
    pub(super) fn check_start(&mut self, settings: &Settings) {
        // An empty list has a warning of its own.
        let roles = &settings.about.roles;
        if !self.is_client() && !roles.is_empty() && !roles.iter().any(|role| role == "data") {
            let rule = "without data, this node keeps no event log. Give that role to at least one node, or the fleet is degraded";
            self.warn("node.roles", rule);
        }
        let Broker::Embedded(broker) = &settings.broker else { return };
        let Some(cluster) = &broker.cluster else {
            if settings.replicas > Some(1) {
                self.refuse("stream.replicas", "a lone broker has one replica; more need stream.cluster");
            }
            return;
        };
        if let Err(error) = cluster.check() {
            let key = if error.what == "cluster secret" { "stream.cluster.secret" } else { "stream.cluster.peers" };
            self.refuse(key, error.rule);
        }
        let Some(tls) = &cluster.tls else { return };
        for (name, path) in [("certificate", &tls.certificate), ("key", &tls.key), ("ca", &tls.ca)] {
            if let Err(error) = engine::input::pem(path) {
                let error = io::Error::new(error.kind(), format!("{}: {error}", path.display()));
                self.unreadable(format!("stream.cluster.tls.{name}"), &error);
            }
        }
    }
}
