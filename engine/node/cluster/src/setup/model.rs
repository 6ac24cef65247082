//! Takes the settings of a new node from a member's file, which the operator may have edited since `crewlet init`.
//!
//! Uses `toml`. Tests: `engine/node/tests/node/unattended/init.rs`.

use std::path::{Component, Path, PathBuf};

use serde_json::Value;

use super::plan::{Host, Plan};
use super::{Error, read};

/// What belongs to one host. The new node gets these as `crewlet init` writes them.
const OWN: [(&str, &str); 9] = [
    ("", "node"),
    ("", "store"),
    ("/stream", "store_dir"),
    ("/stream/cluster", "port"),
    ("/stream/cluster/tls", "certificate"),
    ("/stream/cluster/tls", "key"),
    ("/api", "host"),
    ("/api", "port"),
    ("/api", "tls"),
];

/// What only a new member takes over.
const OF_MEMBERS: [(&str, &str); 2] = [("", "backup"), ("/stream/cluster", "clients")];

/// A member's directory and its node file.
pub(super) struct Model {
    dir: PathBuf,
    file: Value,
}

impl Model {
    /// Those of the members other than `except`, without directories that were moved to their hosts.
    pub(super) fn all(fleet: &Path, plan: &Plan, except: &str) -> Result<Vec<Model>, Error> {
        let dirs = plan.members.iter().filter(|host| host.id != except).map(|host| fleet.join(&host.id));
        dirs.filter(|dir| dir.join("node.toml").exists()).map(Model::read).collect()
    }

    fn read(dir: PathBuf) -> Result<Model, Error> {
        let path = dir.join("node.toml");
        // The parser's text can quote a secret.
        let invalid = |_| Error::Invalid(format!("{}: it is not valid TOML; `crewlet check` says why", path.display()));
        Ok(Model { file: toml::from_str(&read(&path)?).map_err(invalid)?, dir })
    }

    pub(super) fn lists(&self, id: &str) -> bool {
        !self.file["stream"]["cluster"]["peers"][id].is_null()
    }

    pub(super) fn port_of(&self, id: &str) -> Option<u16> {
        self.file["stream"]["cluster"]["peers"][id].as_str()?.rsplit_once(':')?.1.parse().ok()
    }

    /// The files of a new node that follow from the member's. Its `usual` node file stays if it has the same settings.
    pub(super) fn files_for(mut self, host: &Host, usual: &str) -> Result<Vec<(PathBuf, String)>, Error> {
        let usual: Value = toml::from_str(usual).expect("it is valid TOML");
        if let Some((listed, _)) =
            self.file["stream"]["cluster"]["peers"][&host.id].as_str().and_then(|at| at.rsplit_once(':'))
            && !listed.contains("${")
            && !host.names().contains(&listed.trim_matches(['[', ']']).to_ascii_lowercase())
        {
            return Err(Error::Invalid(format!(
                "stream.cluster.peers has the host {listed} for {}; give that one",
                host.id
            )));
        }
        let lacked = if self.lists(&host.id) { &[][..] } else { &OF_MEMBERS };
        for (section, key) in OWN.iter().chain(lacked) {
            if let Some(Value::Object(table)) = self.file.pointer_mut(section) {
                table.remove(*key);
                table
                    .extend(usual.pointer(&format!("{section}/{key}")).map(|value| ((*key).to_owned(), value.clone())));
            }
        }
        let is_beside = |path: &PathBuf| {
            path.components().all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
                && self.dir.join(path).is_file()
        };
        let copy = |path: PathBuf| {
            Ok((path.components().filter(|part| *part != Component::CurDir).collect(), read(&self.dir.join(path))?))
        };
        let mut files =
            named_files("", &self.file).into_iter().filter(is_beside).map(copy).collect::<Result<Vec<_>, Error>>()?;
        if self.file != usual {
            files.push((
                "node.toml".into(),
                toml::to_string(&self.file).map_err(|error| Error::Invalid(error.to_string()))?,
            ));
        }
        Ok(files)
    }
}

/// The files of secrets and CAs that the value of a key names.
fn named_files(key: &str, value: &Value) -> Vec<PathBuf> {
    match value {
        Value::String(path) if key.ends_with("_file") || key == "ca" => vec![path.into()],
        Value::Array(items) => items.iter().flat_map(|item| named_files(key, item)).collect(),
        Value::Object(table) => table.iter().flat_map(|(key, value)| named_files(key, value)).collect(),
        _ => Vec::new(),
    }
}
