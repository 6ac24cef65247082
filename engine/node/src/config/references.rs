//! Resolves what the node file takes from elsewhere: variables, `~`, and the files of secrets.
//!
//! Uses [`engine::input`]. Tests: `engine/node/tests/node/saved.rs`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use coordproto::company::Template;
use coordproto::input::{self, trimmed};
use coordproto::node_file::Written;
use engine::broker::SECRET_BYTES_MIN;
use engine::input::{VALUE_BYTES_MAX, read};

use super::{Resolver, data_dir};

/// Stands for a secret that this machine lacks, so that the other keys can be checked. It has the form of a key.
const UNKNOWN_SECRET: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

/// A secret of the node file.
pub(super) struct Spellings {
    /// Without a byte order mark and a final line end.
    pub(super) clean: String,
    /// As release 0.1.0 read it.
    pub(super) released: String,
}

impl Spellings {
    /// Whether a cluster's secret is long enough only with its line end or byte order mark.
    pub(super) fn needs_every_byte(&self) -> bool {
        self.clean.len() < SECRET_BYTES_MIN && self.released.len() >= SECRET_BYTES_MIN
    }

    /// Each value that a cluster may have used for this secret, the likely one first.
    pub(super) fn candidates(self) -> Vec<String> {
        if self.clean == self.released || self.needs_every_byte() {
            return vec![self.released];
        }
        vec![self.clean, self.released]
    }
}

impl Resolver<'_> {
    /// The value of a text with references. `None`: it is unknown, and the cause is reported.
    pub(super) fn expand(&mut self, written: &Written<'_>) -> Option<String> {
        let at_home = |text: String| match text.strip_prefix("~/").filter(|_| written.is_path) {
            // The value of a variable may begin with `~` too, where no shell has read it.
            Some(below) => Ok(format!("{}/{below}", self.home()?)),
            None => Ok(text),
        };
        let expanded = written.template().map(|template| self.fill(&template, trimmed).and_then(at_home));
        let literal = self.base.join(written.text);
        if written.is_path && is_in_use(&literal) {
            let meant = expanded.ok().and_then(Result::ok).map(|path| self.base.join(path));
            self.warn(written.key, literal_warning(&literal, meant.as_deref()));
            return Some(written.text.to_owned());
        }
        match expanded {
            Ok(Ok(text)) => return Some(text),
            Ok(Err(unset)) => self.lack(written.key, unset),
            Err(rule) => self.unusable(written.key, rule),
        }
        None
    }

    /// A secret that stands in the node file, or in a file of its own.
    pub(super) fn secret(&mut self, key: &str, text: Option<&Template>, file: Option<&str>) -> String {
        self.spellings(key, text, file).clean
    }

    /// As [`Resolver::secret`], with the bytes that release 0.1.0 took for it.
    pub(super) fn spellings(&mut self, key: &str, text: Option<&Template>, file: Option<&str>) -> Spellings {
        let found = match text {
            Some(text) => {
                let both = self.fill(text, trimmed).and_then(|clean| Ok((clean, self.fill(text, |exact| exact)?)));
                both.map_err(|unset| self.lack(key, unset)).ok()
            }
            None => self.secret_file(&format!("{key}_file"), file.unwrap_or_default()),
        };
        let (clean, released) = found.unwrap_or_else(|| (UNKNOWN_SECRET.to_owned(), UNKNOWN_SECRET.to_owned()));
        Spellings { clean, released }
    }

    fn secret_file(&mut self, key: &str, file: &str) -> Option<(String, String)> {
        let at = format!("{key} = {file:?}");
        let rule = match read(self.base.join(file), VALUE_BYTES_MAX) {
            Ok(bytes) => match input::value(&bytes) {
                Ok(text) if text.trim().is_empty() => "the file is empty".to_owned(),
                Ok(text) => {
                    let released = std::str::from_utf8(&bytes).unwrap_or(&text);
                    return Some((text.trim().to_owned(), released.trim().to_owned()));
                }
                Err(error) => error.to_string(),
            },
            Err(error) if matches!(error.kind(), ErrorKind::FileTooLarge | ErrorKind::IsADirectory) => {
                error.to_string()
            }
            Err(error) => {
                self.lack(at, error.to_string());
                return None;
            }
        };
        self.unusable(at, rule);
        None
    }

    /// A template with the value of each variable, as `cut` leaves it. An error names the first variable without one.
    fn fill(&self, text: &Template, cut: fn(&str) -> &str) -> Result<String, String> {
        let mut unreadable = None;
        let filled = text.resolve(|name| match (self.variables)(name) {
            Ok(value) => value.map(|value| cut(&value).to_owned()),
            Err(error) => {
                unreadable = Some(error.to_string());
                None
            }
        });
        filled.map_err(|unset| unreadable.unwrap_or_else(|| unset.to_string()))
    }

    fn home(&self) -> Result<String, String> {
        let home = (self.variables)("HOME").map_err(|error| error.to_string())?;
        let home = home.map(|home| trimmed(&home).to_owned()).filter(|home| !home.is_empty());
        home.ok_or_else(|| "${HOME} is not set".to_owned())
    }

    /// The path of the node's data. The reader takes `store_dir: no` as a text, which would make a directory of that name.
    pub(super) fn data_path(&mut self, key: &str, text: &str) -> PathBuf {
        let path = self.base.join(text);
        let is_switch = ["true", "false", "yes", "no", "on", "off"].contains(&&*text.to_ascii_lowercase());
        if is_switch && !is_in_use(&path) {
            self.refuse(format!("{key} = {text:?}"), "a path, not a switch; begin it with ./ if this is its name");
        }
        path
    }

    /// As [`data_dir`], for a key that needs it.
    pub(super) fn data(&mut self, key: &str) -> PathBuf {
        let variables = self.variables;
        // The warnings below name a variable that cannot be read.
        let found = data_dir(&|name| variables(name).ok().flatten());
        for name in ["XDG_DATA_HOME", "HOME"] {
            let rule = match variables(name) {
                Err(_) => "it is ignored, because it is not UTF-8",
                Ok(None) => continue,
                Ok(Some(text)) if trimmed(&text).is_empty() => continue,
                Ok(Some(text)) if !Path::new(trimmed(&text)).is_absolute() => {
                    "it is ignored, because it is not an absolute path"
                }
                Ok(Some(text)) if found.as_ref().is_some_and(|found| found.starts_with(trimmed(&text))) => break,
                Ok(Some(_)) => {
                    "it has a line end or a byte order mark, and the node's data is where release 0.1.0 put it"
                }
            };
            let place = found.as_ref().map(|found| format!("; the data directory is {found:?}")).unwrap_or_default();
            self.warn(name, format!("{rule}{place}"));
        }
        found.unwrap_or_else(|| {
            self.lack(key, "missing, and neither XDG_DATA_HOME nor HOME names a directory for its default");
            PathBuf::new()
        })
    }
}

/// Whether a path exists, or the key file of a database that was deleted there.
fn is_in_use(path: &Path) -> bool {
    let mut key_file = path.as_os_str().to_owned();
    key_file.push(".key");
    path.exists() || Path::new(&key_file).exists()
}

/// Release 0.1.0 took a path as written, and its data is the node's data as long as it exists.
fn literal_warning(literal: &Path, meant: Option<&Path>) -> String {
    let mend = match meant {
        Some(meant) if meant.exists() => {
            format!("{} exists too, and is not used. Stop the node, and keep only one of them", meant.display())
        }
        Some(meant) => format!("Stop the node, and move it with the files beside it to {}", meant.display()),
        None => "Rename it, and write its new name here".to_owned(),
    };
    format!("the node uses {}, which exists under the literal name. {mend}", literal.display())
}
