//! Reads a report, and writes it to disk atomically, so that a crash leaves no partial file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use nodeproto::terminal::{self, line};

use super::{Arrivals, Report};
use crate::measure::recorder::{Outcome, Snapshot};
use crate::results::hgrm;

/// The largest report that is read. A run thins out its series, so its report stays far smaller.
const REPORT_BYTES_MAX: usize = 256 << 20;

/// A report file was not written or read.
#[derive(Debug, thiserror::Error)]
#[error("cannot {what} {}: {}", line(&path.to_string_lossy()), line(&source.to_string()))]
pub struct FileError {
    what: &'static str,
    path: PathBuf,
    source: io::Error,
}

impl Report {
    /// Reads a report, from its file or from the directory of a run.
    ///
    /// # Errors
    /// When the file is missing or has another format.
    pub(crate) fn read(path: &Path) -> Result<Report, FileError> {
        let path = &if path.is_dir() { path.join("report.json") } else { path.to_owned() };
        let read = engine::input::text(path, REPORT_BYTES_MAX).and_then(|text| {
            let mend = "give the report.json of a run, or its directory";
            serde_json::from_str(&text)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("{error}; {mend}")))
        });
        read.map_err(|source| FileError { what: "read the report", path: path.to_owned(), source })
    }

    /// This report with every text on one line, for a terminal.
    pub(crate) fn escaped(self) -> Report {
        terminal::fields(&serde_json::to_value(&self).expect("a report always serialises")).unwrap_or(self)
    }

    /// Writes `DIR/report.json`, creates `dir` if needed, and returns the path.
    ///
    /// The file appears complete or not at all, and replaces an existing one. A run replaces its own partial reports in this way.
    /// Other files in the directory stay.
    ///
    /// # Errors
    /// When the file system refuses the write. An existing report then stays.
    pub fn write(&self, dir: &Path) -> Result<PathBuf, FileError> {
        let mut text = serde_json::to_vec_pretty(self).map_err(|source| FileError {
            what: "write",
            path: dir.join("report.json"),
            source: source.into(),
        })?;
        text.push(b'\n');
        whole(dir, "report.json", &text)
    }
}

/// Creates `dir` if needed and checks that it is writable, before the run starts.
///
/// # Errors
/// When the file system refuses.
pub fn ensure_writable(dir: &Path) -> Result<(), FileError> {
    let path = dir.join(format!(".loadgen.{}", std::process::id()));
    let attempt = || {
        fs::create_dir_all(dir)?;
        File::create(&path)?;
        fs::remove_file(&path)
    };
    attempt().map_err(|source| FileError { what: "write", path: dir.to_owned(), source })
}

/// Writes the latency distributions of each operation's definite answers, also atomically. `DIR/<operation>.hgrm` counts from the
/// intended start, and `DIR/<operation>.service.hgrm` from the actual send. A hyphen replaces the slash in an operation's name.
/// See `hgrm.rs`.
///
/// # Errors
/// As for [`Report::write`].
pub fn write_distributions(dir: &Path, snapshot: &[Snapshot]) -> Result<(), FileError> {
    for op in snapshot {
        let latency = op.measured.latency(&[Outcome::Ok, Outcome::Refused]);
        // File names are unique, because operation names have no hyphens.
        let name = op.name.replace('/', "-");
        let unanswered = Arrivals::from(op.measured.counts).unanswered_in_words();
        for (ending, answers) in [("hgrm", &latency.corrected), ("service.hgrm", &latency.service)] {
            let text = hgrm::file(op.name, answers, unanswered.as_deref());
            whole(dir, &format!("{name}.{ending}"), text.as_bytes())?;
        }
    }
    Ok(())
}

fn whole(dir: &Path, name: &str, contents: &[u8]) -> Result<PathBuf, FileError> {
    let path = dir.join(name);
    write_file(&path, contents).map(|()| path)
}

/// Writes a file, which appears complete or not at all. Creates its directory if needed.
pub(crate) fn write_file(path: &Path, contents: &[u8]) -> Result<(), FileError> {
    // The temporary name contains the process id. Two runs in one directory may replace each other's reports, but never mix them.
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let unfinished = path.with_file_name(format!(".{name}.{}", std::process::id()));
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut file = File::create(&unfinished)?;
        file.write_all(contents)?;
        file.sync_all()?;
        fs::rename(&unfinished, path)
    };
    write().map_err(|source| {
        // The file may not exist, and the first error is the one to report.
        let _ = fs::remove_file(&unfinished);
        FileError { what: "write", path: path.to_owned(), source }
    })
}
