//! Resolves what the node file takes from elsewhere: variables, `~`, and the files of secrets.
//!
//! Uses [`engine::input`]. Tests: `engine/node/tests/node/saved.rs`.

use engine::input;
use nodeproto::company::Template;
use nodeproto::node_file::Written;

use super::{Resolver, variable};

/// Stands for a secret that this machine lacks, so that the other keys can be checked. It has the form of a key.
const UNKNOWN_SECRET: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";

impl Resolver<'_> {
    /// The value of a text with references. `None`: it is unknown, and the cause is reported.
    pub(super) fn expand(&mut self, written: &Written<'_>) -> Option<String> {
        let at_home = |text: String| match text.strip_prefix("~/").filter(|_| written.is_path) {
            // The value of a variable may begin with `~` too, where no shell has read it.
            Some(below) => Ok(format!("{}/{below}", self.home()?)),
            None => Ok(text),
        };
        let expanded = written.template().map(|template| self.fill(&template).and_then(at_home));
        if written.is_path {
            let fix = match &expanded {
                Ok(Ok(path)) => format!("Move it with the files beside it to {:?}", self.base.join(path)),
                _ => "Rename it, and write its new name here".to_owned(),
            };
            self.refuse_data_elsewhere(written.key, &self.base.join(written.text), &fix);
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
        let found = match text {
            // Anyone could guess it.
            Some(text) if text.has_foreign_reference() => {
                self.unusable(
                    key,
                    "only ${NAME} is a variable. If this text itself is the secret, put it into a file or a variable",
                );
                None
            }
            Some(text) => self.fill(text).map_err(|unset| self.lack(key, unset)).ok(),
            None => self.secret_file(&format!("{key}_file"), file.unwrap_or_default()),
        };
        found.unwrap_or_else(|| UNKNOWN_SECRET.to_owned())
    }

    /// As [`Resolver::secret`]. `None` if the secret is absent, or given twice.
    pub(super) fn optional_secret(&mut self, key: &str, text: Option<&Template>, file: Option<&str>) -> Option<String> {
        match (text, file) {
            (None, None) => None,
            (Some(_), Some(_)) => {
                let name = key.rsplit('.').next().unwrap_or(key);
                self.refuse(format!("{key}_file"), format!("{name} is there too; leave one out"));
                None
            }
            _ => Some(self.secret(key, text, file)),
        }
    }

    fn secret_file(&mut self, key: &str, file: &str) -> Option<String> {
        let at = format!("{key} = {file:?}");
        match input::value(self.base.join(file)) {
            Ok(text) if text.trim().is_empty() => self.unusable(at, "the file is empty"),
            Ok(text) => return Some(text.trim().to_owned()),
            Err(error) => self.unreadable(at, &error),
        }
        None
    }

    /// A template with the value of each variable. An error names the first variable without one.
    fn fill(&self, text: &Template) -> Result<String, String> {
        let mut unreadable = None;
        let filled = text.resolve(|name| {
            variable(self.variables, name).unwrap_or_else(|rule| {
                unreadable = Some(rule);
                None
            })
        });
        filled.map_err(|unset| unreadable.unwrap_or_else(|| unset.to_string()))
    }

    fn home(&self) -> Result<String, String> {
        variable(self.variables, "HOME")?.ok_or_else(|| "${HOME} is not set".to_owned())
    }
}
