//! The variables of the command line: the parsers of flags that have one, and a warning for a misspelled name.
//!
//! Uses [`coordproto::input`]. Tests: in this file, and `engine/node/tests/node/saved/commands.rs`.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, Command};
use coordproto::company::nearest;
use coordproto::input::trimmed;

const PREFIX: &str = "CREWLET_";

/// What follows the prefix in the variables that the programs read.
const KNOWN: [&str; 18] = [
    "API",
    "API_CA",
    "API_NODES",
    "API_TOKEN",
    "JOIN",
    "JOIN_CREDENTIAL",
    "JOIN_CREDENTIAL_FILE",
    "NATS_CA",
    "NATS_CERTIFICATE",
    "NATS_CREDENTIALS_FILE",
    "NATS_DOMAIN",
    "NATS_KEY",
    "NATS_NKEY_SEED_FILE",
    "NATS_PREFIX",
    "NATS_SERVER",
    "NATS_TOKEN_FILE",
    "NODE_ID",
    "URL",
];

/// Likely guesses that are more than a slip away.
const GUESSES: [(&str, &str); 5] = [
    ("API_URL", "API"),
    ("NATS_URL", "URL"),
    ("NATS_CREDS", "NATS_CREDENTIALS_FILE"),
    ("NODE", "NODE_ID"),
    ("NODE_NAME", "NODE_ID"),
];

/// Reads a text that may come from a variable. An error never quotes it, because an address can hold a password.
#[derive(Clone)]
pub(super) struct Text;

impl TypedValueParser for Text {
    type Value = String;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<String, clap::Error> {
        value.to_str().map(|text| trimmed(text).to_owned()).ok_or_else(|| {
            let flag = arg.and_then(Arg::get_long).unwrap_or_default();
            let variable = arg.and_then(Arg::get_env).unwrap_or_default().display();
            clap::Error::raw(ErrorKind::InvalidUtf8, format!("--{flag} or {variable} is not UTF-8\n")).with_cmd(command)
        })
    }
}

/// A text, and whether it stood on the command line.
#[derive(Clone, Debug)]
pub(super) struct Sourced {
    pub(super) text: String,
    pub(super) is_flag: bool,
}

impl Sourced {
    pub(super) fn flag(text: String) -> Sourced {
        Sourced { text, is_flag: true }
    }
}

/// As [`Text`], and notes the source.
#[derive(Clone)]
pub(super) struct SourcedText;

impl TypedValueParser for SourcedText {
    type Value = Sourced;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<Sourced, clap::Error> {
        Text.parse_ref(command, arg, value).map(Sourced::flag)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<Sourced, clap::Error> {
        Ok(Sourced { is_flag: source == ValueSource::CommandLine, ..self.parse_ref(command, arg, value)? })
    }
}

/// Reads a path that may come from a variable.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(|path| path.to_str().map_or_else(|| path.clone(), |text| trimmed(text).into()))
}

/// A warning for each variable of this process that looks like one of ours.
pub(super) fn slips() -> Vec<String> {
    let names: Vec<_> = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()).collect();
    names.iter().filter_map(|name| slip(name, &names)).collect()
}

/// Other names with the prefix are fine: `${NAME}` may use them, and Kubernetes sets some for a service.
fn slip(name: &str, set: &[String]) -> Option<String> {
    let capitals = name.to_ascii_uppercase();
    let rest = capitals.strip_prefix(PREFIX)?;
    if name == capitals && KNOWN.contains(&rest) {
        return None;
    }
    let guessed = GUESSES.iter().find(|(guess, _)| *guess == rest).map(|(_, known)| *known);
    let without_file = || KNOWN.into_iter().find(|known| known.strip_suffix("_FILE") == Some(rest));
    let with_file = || KNOWN.into_iter().find(|known| rest.strip_suffix("_FILE") == Some(*known));
    let meant = guessed.or_else(without_file).or_else(with_file).or_else(|| nearest(rest, KNOWN))?;
    let meant = format!("{PREFIX}{meant}");
    (!set.contains(&meant)).then(|| format!("crewlet does not read the variable {name}; did you mean {meant}?"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn misspelled_variable_is_named_with_the_right_one() {
        for (name, meant) in [
            ("CREWLET_NODEID", "CREWLET_NODE_ID"),
            ("crewlet_api", "CREWLET_API"),
            ("CREWLET_API_URL", "CREWLET_API"),
            ("CREWLET_API_TOKEN_FILE", "CREWLET_API_TOKEN"),
            ("CREWLET_NATS_TOKEN", "CREWLET_NATS_TOKEN_FILE"),
            ("CREWLET_NATS_PREFX", "CREWLET_NATS_PREFIX"),
        ] {
            assert!(slip(name, &[name.to_owned()]).unwrap().ends_with(&format!("{name}; did you mean {meant}?")));
            assert_eq!(slip(name, &[name.to_owned(), meant.to_owned()]), None, "the right one is set too");
        }
        for name in ["CREWLET_API", "CREWLET_TOKEN", "CREWLET_SERVICE_HOST", "CREWLET_PORT", "CREWLET_KEY", "API"] {
            assert_eq!(slip(name, &[name.to_owned()]), None, "{name}");
        }
    }

    #[test]
    fn variable_of_every_flag_is_known() {
        let (mut left, mut found) = (vec![crate::cli::Cli::command()], 0);
        while let Some(command) = left.pop() {
            for name in command.get_arguments().filter_map(Arg::get_env) {
                let rest = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
                assert!(rest.is_some_and(|rest| KNOWN.contains(&rest)), "{name:?}");
                found += 1;
            }
            left.extend(command.get_subcommands().cloned());
        }
        assert!(found > 10, "{found}");
    }
}
