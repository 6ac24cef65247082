//! Sets the wall clock of a running node. Its broker's clock stays right.
//!
//! Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// libfaketime, where the distributions install it.
pub fn library() -> Option<PathBuf> {
    let debian = format!("/usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    let places = [&*debian, "/usr/lib64", "/usr/lib", "/usr/local/lib"].into_iter();
    places.map(|place| Path::new(place).join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file())
}

/// The variables of a process whose clock follows `file`. Without the library, the node does that itself.
pub fn variables(library: Option<&Path>, file: &Path) -> Vec<(&'static str, OsString)> {
    let Some(library) = library else { return vec![("TESTBED_CLOCK_FILE", file.into())] };
    let switches = ["FAKETIME_CACHE_DURATION", "DONT_FAKE_MONOTONIC", "NO_FAKE_STAT"].map(|name| (name, "1".into()));
    [("LD_PRELOAD", library.into()), ("FAKETIME_TIMESTAMP_FILE", file.into())].into_iter().chain(switches).collect()
}

/// Sets the offset. The process follows within two seconds.
pub fn set(file: &Path, seconds: i64) -> io::Result<()> {
    let fresh = file.with_extension("new");
    fs::write(&fresh, format!("{seconds:+}\n"))?;
    fs::rename(fresh, file)
}
