//! `crewlet check`: prints the problems of company documents and node files, without a node.
//!
//! Uses [`crate::cli::checks`]. Tests: `engine/node/tests/node/documents.rs`.

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use serde::Serialize;

use super::client::CommandResult;
use super::document::{name, named, read_bytes};
use super::exit::Exit;
use super::output::{self, Output};
use crate::cli::checks::{Report, check};
use crate::control::document::{Finding, Kind};

/// The text below the flags in `--help`.
pub(crate) const AFTER_HELP: &str = "\
Each problem is one line: FILE:LINE:COLUMN: PATH: RULE. A warning has `warning:` before its path.

Exit codes:
  0    every file is valid; warnings do not count
  2    a file has a problem or cannot be read, or invalid arguments

Examples:
  crewlet check company.yaml node.toml
  crewlet check --kind company --output json - < company.yaml";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Company documents and node files; `-` reads standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// What the files are. Default: the keys of each file tell
    #[arg(long, value_enum, ignore_case = true)]
    kind: Option<FileKind>,
    /// The format of the answer
    #[arg(long, value_enum, ignore_case = true, default_value = "text")]
    output: Output,
}

#[derive(Clone, Copy, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum FileKind {
    /// A company document.
    Company,
    /// A node file.
    Node,
}

/// The result of all files.
#[derive(Serialize)]
struct Results {
    valid: bool,
    files: Vec<Checked>,
}

/// The result of one file.
#[derive(Serialize)]
struct Checked {
    file: String,
    kind: Option<FileKind>,
    valid: bool,
    problems: Vec<Finding>,
    warnings: Vec<Finding>,
}

/// Runs the command.
pub(crate) async fn run(args: Args) -> CommandResult<Exit> {
    let kind = args.kind.map(|kind| match kind {
        FileKind::Company => Kind::Company,
        FileKind::Node => Kind::Node,
    });
    let files: Vec<Checked> = args.files.iter().map(|file| checked(file, kind)).collect();
    let valid = files.iter().all(|file| file.valid);
    match args.output {
        Output::Text => files.iter().for_each(|file| output::write(&describe(file))),
        Output::Json => output::print_data(Output::Json, &Results { valid, files }.into()),
    }
    Ok(if valid { Exit::Done } else { Exit::Usage })
}

fn checked(file: &Path, kind: Option<Kind>) -> Checked {
    let Report { kind, problems, warnings } = match read_bytes(file) {
        Ok(bytes) => check(&bytes, named(file), kind),
        Err(error) => Report { kind, problems: vec![Finding::whole(error.to_string())], warnings: Vec::new() },
    };
    let kind = kind.map(|kind| match kind {
        Kind::Company => FileKind::Company,
        Kind::Node => FileKind::Node,
    });
    Checked { file: name(file), kind, valid: problems.is_empty(), problems, warnings }
}

fn describe(Checked { file, kind, valid, problems, warnings }: &Checked) -> String {
    let mut all: Vec<_> =
        problems.iter().map(|one| (one, false)).chain(warnings.iter().map(|one| (one, true))).collect();
    all.sort_by_key(|(finding, _)| (finding.line, finding.column));
    let mut lines: Vec<_> = all.into_iter().map(|(finding, is_warning)| finding.in_file(file, is_warning)).collect();
    match kind {
        Some(FileKind::Company) if *valid => lines.push(format!("{file}: a valid company document")),
        Some(FileKind::Node) if *valid => lines.push(format!("{file}: a valid node file")),
        _ => {}
    }
    lines.iter().map(|line| format!("{}\n", nodeproto::terminal::line(line))).collect()
}
