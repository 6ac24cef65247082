//! The parsers of flags that have a variable. Its value may end in a newline, as one from a Kubernetes secret does.
//!
//! Uses [`coordproto::input`]. Tests: `engine/node/tests/node/saved/commands.rs`.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, Command};
use coordproto::input::trimmed;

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
