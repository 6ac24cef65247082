//! Sets the wall clock of a running node, with libfaketime. A broker reads its clock past that library.
//!
//! Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The library, where the distributions install it.
pub fn library() -> Option<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let places = [&*debian, "/usr/lib64", "/usr/lib", "/usr/local/lib"].into_iter();
    places.map(|place| Path::new(place).join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file())
}

/// The variables of a process whose clock follows `file`.
pub fn variables(library: &Path, file: &Path) -> Vec<(&'static str, OsString)> {
    let switches = ["FAKETIME_CACHE_DURATION", "DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"].map(|name| (name, "1".into()));
    [("LD_PRELOAD", library.into()), ("FAKETIME_TIMESTAMP_FILE", file.into())].into_iter().chain(switches).collect()
}

/// Sets the offset. The process follows within two seconds.
pub fn set(file: &Path, seconds: i64) -> io::Result<()> {
    let fresh = file.with_extension("new");
    fs::write(&fresh, format!("{seconds:+}\n"))?;
    fs::rename(fresh, file)
}
