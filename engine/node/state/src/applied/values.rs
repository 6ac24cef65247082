//! Resolves the `${NAME}` references of a company document.
//!
//! References stay as they are in every stored revision. The part that builds a provider resolves them, and keeps the result to
//! itself. A secret of the fleet wins over a variable of this process. Tests: in this file.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use coordproto::input::{self, trimmed_if_one_line};
use nodeproto::company::{Company, Template, Unset};
use zeroize::Zeroizing;

/// The variables of this process.
pub type Environment = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// What references resolve to, as it was at one apply.
#[derive(Clone)]
pub struct Values {
    /// The fleet's secrets. An error says why this node cannot open one.
    secrets: Arc<BTreeMap<String, Result<Zeroizing<String>, String>>>,
    environment: Environment,
}

/// A reference that has no value.
pub struct Unresolved {
    pub name: String,
    /// The cause, and the fields that use the reference.
    pub why: String,
}

impl Values {
    /// The values of these secrets, and of the process's variables.
    pub fn new(secrets: BTreeMap<String, Result<Zeroizing<String>, String>>, environment: Environment) -> Values {
        Values { secrets: Arc::new(secrets), environment }
    }

    /// The value of a name. An empty one counts as none. A variable loses a byte order mark, and a single line its end.
    pub fn get(&self, name: &str) -> Option<Zeroizing<String>> {
        let value = match self.secrets.get(name) {
            Some(secret) => secret.as_ref().ok().cloned(),
            None => {
                (self.environment)(name).map(Zeroizing::new).map(|text| trimmed_if_one_line(&text).to_owned().into())
            }
        };
        value.filter(|value| !value.is_empty())
    }

    /// A text with all of its references replaced. The caller keeps it in memory only.
    ///
    /// # Errors
    /// The first reference that has no value.
    pub fn resolve(&self, text: &Template) -> Result<Zeroizing<String>, Unset> {
        text.resolve(|name| self.get(name).map(|value| value.to_string())).map(Zeroizing::new)
    }

    /// Every reference of a company that has no value here, with the paths that use it.
    pub fn missing(&self, company: &Company) -> Vec<String> {
        self.unresolved(company).into_iter().map(|reference| reference.why).collect()
    }

    /// As [`Values::missing`], with each name.
    pub fn unresolved(&self, company: &Company) -> Vec<Unresolved> {
        let unset = company.references().iter().filter(|(name, _)| self.get(name).is_none());
        let unresolved = |(name, paths): (&String, &Vec<String>)| {
            let why = match self.secrets.get(name) {
                Some(Err(why)) => why,
                None if engine::input::variable(name).is_err() => "is a variable that is not UTF-8",
                Some(Ok(_)) | None => "is not set",
            };
            Unresolved { name: name.clone(), why: format!("${{{name}}} {why} ({})", first_paths(paths)) }
        };
        unset.map(unresolved).collect()
    }

    /// Logs the secrets of a company that were probably saved with more than their value. They keep their bytes.
    pub fn warn_of_stray_bytes(&self, company: &Company) {
        let note = "it has a byte order mark or a final line end; if that is not meant, set the secret again";
        for name in self.with_stray_bytes(company) {
            tracing::warn!(setting = %format_args!("the secret {name}"), note, "setting_warning");
        }
    }

    fn with_stray_bytes<'a>(&'a self, company: &'a Company) -> impl Iterator<Item = &'a String> {
        let is_stray = |text: &str| trimmed_if_one_line(text) != text;
        company
            .references()
            .keys()
            .filter(move |name| matches!(self.secrets.get(*name), Some(Ok(text)) if is_stray(text)))
    }
}

/// The [`Environment`] of this process. [`Values::missing`] names a variable that is not UTF-8.
pub fn of_process(name: &str) -> Option<String> {
    engine::input::exact_variable(name).ok().flatten()
}

/// The secret that an operator means by these bytes.
///
/// # Errors
/// Why they are no value. It quotes none of them.
pub fn entered(bytes: &[u8]) -> Result<Zeroizing<String>, String> {
    match input::secret(bytes) {
        Ok(text) if text.is_empty() => Err("the value is empty, and an empty secret counts as not set".to_owned()),
        // An editor or a paste may have added it, or it may belong to a password.
        Ok(text) if text.trim() != text && !text.trim().contains('\n') => {
            Err("the value begins or ends with a space or an empty line".to_owned())
        }
        Ok(text) => Ok(Zeroizing::new(text.into_owned())),
        Err(error) => Err(error.to_string()),
    }
}

/// How many uses of a reference a fault names.
const PATHS_MAX: usize = 10;

/// Names the first of the fields that use a reference, and counts the others.
pub fn first_paths(paths: &[String]) -> String {
    let (named, others) = paths.split_at(paths.len().min(PATHS_MAX));
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    named.join(", ") + &more
}

/// Shows the names only.
impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.secrets.keys()).finish()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn values() -> Values {
        let secrets = [("KEY", Ok("s3cret")), ("BOTH", Ok("fleet")), ("SEALED", Err("cannot be opened"))];
        let secrets = secrets.map(|(name, value)| {
            (name.to_owned(), value.map(|value| Zeroizing::new(value.to_owned())).map_err(str::to_owned))
        });
        let environment: Environment = Arc::new(|name| match name {
            "HOME" => Some("/root".to_owned()),
            "BOTH" => Some("process".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        });
        Values::new(secrets.into(), environment)
    }

    #[test]
    fn secret_of_the_fleet_wins_over_the_process() {
        let get = |name| values().get(name).map(|value| value.to_string());
        assert_eq!(get("KEY").as_deref(), Some("s3cret"));
        assert_eq!(get("BOTH").as_deref(), Some("fleet"));
        assert_eq!(get("HOME").as_deref(), Some("/root"));
        for none in ["EMPTY", "SEALED", "JIRA"] {
            assert_eq!(get(none), None);
        }
    }

    #[test]
    fn variable_of_several_lines_keeps_its_last_line_end() {
        let values = Values::new(BTreeMap::new(), Arc::new(|name| Some(name.to_owned())));
        assert_eq!(["a\nb\n", "a\n"].map(|text| values.get(text).unwrap().to_string()), ["a\nb\n", "a"]);
    }

    #[test]
    fn reference_without_a_value_is_an_error_with_its_paths() {
        let keys = ["${JIRA}", "${KEY}", "${SEALED}"];
        let document = json!({"name": "a", "providers": {"main": {"base_url": "https://${JIRA}/", "model": "m", "api_keys": keys}}});
        let company = Company::adopt(&document).unwrap();
        assert_eq!(
            values().missing(&company),
            [
                "${JIRA} is not set (providers.main.base_url, providers.main.api_keys[0])",
                "${SEALED} cannot be opened (providers.main.api_keys[2])",
            ]
        );
    }

    /// Variables from a file with CRLF, and secrets that were stored exactly from such files.
    #[test]
    fn variable_loses_its_line_end_and_stored_secret_is_named() {
        let stored = [("CR", "k\r"), ("BOM", "\u{feff}k"), ("LF", "k\n"), ("PEM", "a\nb\n"), ("UNUSED", "k\r")];
        let stored = stored.map(|(name, value)| (name.to_owned(), Ok(Zeroizing::new(value.to_owned()))));
        let variables: Environment =
            Arc::new(|name| Some(if name == "TWO" { "k\n\n" } else { "\u{feff}k\r\n" }.into()));
        let values = Values::new(stored.into(), variables);
        let got = ["ONE", "TWO", "CR"].map(|name| values.get(name).unwrap().to_string());
        assert_eq!(got, ["k", "k\n", "k\r"]);
        let keys = ["${CR}", "${BOM}", "${LF}", "${PEM}", "${ONE}"];
        let document =
            json!({"name": "a", "providers": {"main": {"base_url": "https://a/", "model": "m", "api_keys": keys}}});
        let company = Company::adopt(&document).unwrap();
        assert_eq!(values.with_stray_bytes(&company).collect::<Vec<_>>(), ["BOM", "CR", "LF"]);
    }

    #[test]
    fn values_are_never_printed() {
        let printed = format!("{:?}", values());
        assert!(printed.contains("KEY") && !printed.contains("s3cret"), "{printed}");
    }
}
