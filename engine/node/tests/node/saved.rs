//! Node files, secrets and variables as people save them.
#![cfg(target_os = "linux")]

mod check;
mod commands;
mod files;
mod network;
mod nodes;
mod spellings;

use std::fs;
use std::path::{Path, PathBuf};

use crewlet::config::Settings;
use kit::{run, text};
use tempfile::TempDir;

use crate::CREWLET;

/// How an editor or a shell saves a text.
#[derive(Clone, Copy, Debug)]
enum Saved {
    Plain,
    Crlf,
    /// UTF-8 with a byte order mark, and CRLF.
    Notepad,
    /// UTF-16 LE with a byte order mark, and CRLF.
    PowerShell,
    Utf16BigEndian,
}

const WAYS: [Saved; 5] = [Saved::Plain, Saved::Crlf, Saved::Notepad, Saved::PowerShell, Saved::Utf16BigEndian];

impl Saved {
    fn bytes(self, text: &str) -> Vec<u8> {
        let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        match self {
            Saved::Plain => text.into(),
            Saved::Crlf => text.replace('\n', "\r\n").into(),
            Saved::Notepad => marked.into(),
            Saved::PowerShell => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            Saved::Utf16BigEndian => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        }
    }

    /// Saves a file again in this way.
    fn again(self, file: &Path) {
        fs::write(file, self.bytes(&fs::read_to_string(file).unwrap())).unwrap();
    }
}

/// A directory with a node's files. `HOME` is `home` in it.
struct Files(TempDir);

impl Files {
    fn new() -> Files {
        Files(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, bytes).unwrap();
        path
    }

    /// Writes a node file, and reads it as a node does.
    fn load(&self, name: &str, bytes: impl AsRef<[u8]>, variables: &[(&str, &str)]) -> Result<Settings, String> {
        let home = self.path("home");
        let variables = [variables, &[("HOME", text(&home))]].concat();
        let variable = |name: &str| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).into());
        Settings::load(Some(&self.write(name, bytes)), &variable).map_err(|error| self.shorten(&error.to_string()))
    }

    /// Writes `node.toml`, and runs `crewlet check` on it.
    async fn check(&self, toml: &str, variables: &[(&str, &str)]) -> (i32, String) {
        let (file, home) = (self.write("node.toml", toml), self.path("home"));
        let variables = [&[("HOME", text(&home))], variables].concat();
        let (exit, output) = run(CREWLET, &["check", text(&file)], &variables, "").await;
        (exit, self.shorten(&output))
    }

    fn shorten(&self, message: &str) -> String {
        message.replace(&format!("{}/", self.0.path().display()), "")
    }
}
