//! Where a node's data lies. A node never starts on an empty store while its data may lie in another place.
//!
//! Uses the file system. Tests: `engine/node/tests/node/node_file.rs`, `engine/node/tests/node/saved/files.rs`.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use engine::input;
use nodeproto::node_file::CoordinationKind;

use super::{Resolver, Variables, process_variable, variable};

/// The variables that name the user's data directory, each with the path below it. The first usable one counts.
const DATA_HOMES: [(&str, &str); 2] = [
    ("XDG_DATA_HOME", "crewlet"),
    ("HOME", if cfg!(target_os = "macos") { "Library/Application Support/crewlet" } else { ".local/share/crewlet" }),
];

/// The user's directory for the data of `crewlet`. It skips an unusable variable, of which a node warns.
pub(crate) fn own_data_dir() -> Option<PathBuf> {
    DATA_HOMES.into_iter().find_map(|(name, below)| Some(home(&process_variable, name).ok()??.join(below)))
}

/// The data directory that the variables name with all of their bytes.
fn untrimmed_data_dir(variables: Variables<'_>) -> Option<PathBuf> {
    DATA_HOMES.into_iter().find_map(|(name, below)| {
        let home = PathBuf::from(variables(name)?.to_str()?);
        home.is_absolute().then(|| home.join(below))
    })
}

/// The directory that a variable names. An error says why it is unusable.
fn home(variables: Variables<'_>, name: &str) -> Result<Option<PathBuf>, &'static str> {
    match variable(variables, name).map_err(|_| "it is not UTF-8")?.map(PathBuf::from) {
        Some(path) if path.is_relative() => Err("it is not an absolute path"),
        path => Ok(path),
    }
}

/// Whether a path exists, or a key file of a database that was deleted there.
fn is_in_use(path: &Path) -> bool {
    path.exists() || ["key", "keys"].iter().any(|suffix| path.with_added_extension(suffix).exists())
}

/// The line in a file that only its owner can read. The first start generates it.
pub(super) fn read_or_generate(path: &Path, generate: impl FnOnce() -> io::Result<String>) -> io::Result<String> {
    if let Some(parent) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
    }
    match input::value(path) {
        Ok(text) if !text.trim().is_empty() => return Ok(text.trim().to_owned()),
        // A start that was cut off leaves an empty file.
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let text = generate()?;
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    Ok(text)
}

impl Resolver<'_> {
    /// Refuses the start if `other` is in use, because the node would then start without the data there.
    pub(super) fn refuse_data_elsewhere(&mut self, key: &str, other: &Path, fix: &str) {
        if is_in_use(other) {
            self.refuse(key, format!("the node's data may be in {other:?}, which it would not use. {fix}"));
        }
    }

    /// The path of the node's data. The reader takes `store_dir: no` as a text, which would make a directory of that name.
    pub(super) fn data_path(&mut self, key: &str, text: &str) -> PathBuf {
        if ["true", "false", "yes", "no", "on", "off"].contains(&&*text.to_ascii_lowercase()) {
            self.refuse(format!("{key} = {text:?}"), "a path, not a switch; begin it with ./ if this is its name");
        }
        self.base.join(text)
    }

    /// The user's data directory, for the default of `key`.
    pub(super) fn data(&mut self, key: &str) -> PathBuf {
        self.find_data(key).unwrap_or_else(|| {
            self.lack(key, "missing, and neither XDG_DATA_HOME nor HOME names a directory for its default");
            PathBuf::new()
        })
    }

    fn find_data(&mut self, key: &str) -> Option<PathBuf> {
        for (name, below) in DATA_HOMES {
            match home(self.variables, name) {
                Ok(Some(home)) => {
                    let data = home.join(below);
                    if let Some(untrimmed) = untrimmed_data_dir(self.variables).filter(|other| *other != data) {
                        let fix = format!("{name} has a newline or a byte order mark. Move that directory to {data:?}");
                        self.refuse_data_elsewhere(key, &untrimmed, &fix);
                    }
                    return Some(data);
                }
                Ok(None) => {}
                Err(why) => self.warn(name, format!("it is ignored, because {why}")),
            }
        }
        None
    }

    /// A node with local leases and a database of its own keeps its records beside that database, so several can run under one
    /// user. Every other node uses the user's data directory. Existing records beside the database stay in use.
    pub(super) fn default_store_dir(&mut self, database: &Path, coordination: CoordinationKind) -> PathBuf {
        let key = "stream.store_dir";
        let own = database.with_added_extension("broker");
        if own.exists() {
            return own;
        }
        if coordination != CoordinationKind::Local {
            return self.data(key).join("broker");
        }
        if let Some(data) = self.find_data(key) {
            let shared = data.join("broker");
            if database == data.join("node.db") {
                return shared;
            }
            // The node has run before, and has kept no records beside its database.
            if is_in_use(database) {
                let fix = format!("Set this key to that directory if it is this node's, or else to {own:?}");
                self.refuse_data_elsewhere(key, &shared, &fix);
            }
        }
        // The directory records the choice, before a command creates the database or its key.
        if self.will_start()
            && let Err(error) = DirBuilder::new().recursive(true).mode(0o700).create(&own)
        {
            self.refuse("store.path", format!("cannot create {}: {error}", own.display()));
        }
        own
    }
}
