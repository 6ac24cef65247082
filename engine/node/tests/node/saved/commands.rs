//! The variables that the commands read.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use tokio::process::Command;

use super::*;

/// Variables in Latin-1.
#[tokio::test]
async fn variable_that_is_not_utf8_is_named() {
    let files = Files::new();
    let file = files.write("node.toml", "stream.type = 'memory'\napi.port = 0\nnode.labels.zone = '${ZONE}'");
    for (name, args) in [
        ("ZONE", &["run", text(&file)][..]),
        ("CREWLET_NODE_ID", &["run", text(&file)]),
        ("CREWLET_API", &["fleet"]),
        ("CREWLET_API_TOKEN", &["fleet", "--api", "http://127.0.0.1:1"]),
        ("CREWLET_URL", &["lock", "job", "--", "true"]),
        ("RUST_LOG", &["secrets", "keygen"]),
    ] {
        let mut command = Command::new(CREWLET);
        command.args(args).env_clear().env("HOME", files.path("home")).env(name, OsStr::from_bytes(b"hush-\xe9"));
        let output = command.kill_on_drop(true).output().await.unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(told.contains(&format!("{name} is not UTF-8")) && !told.contains("hush"), "{name}: {told}");
        assert_eq!(output.status.code(), Some(2), "{name}");
    }
}

/// A proxy with a misspelled scheme, a level that does not exist, and an address without a scheme.
#[tokio::test]
async fn variable_without_effect_is_named() {
    let nowhere = ["fleet", "--api", "http://127.0.0.1:1"];
    let (exit, output) = run(CREWLET, &nowhere, &[("HTTPS_PROXY", "htp://ann:hush@127.0.0.1:1")], "").await;
    assert!(exit == 4 && output.contains("only a proxy with http:// or https:// works"), "{exit} {output}");
    assert!(!output.contains("hush"), "{output}");
    let (exit, output) = run(CREWLET, &nowhere, &[("RUST_LOG", "verbose")], "").await;
    assert!(exit == 2 && output.contains("RUST_LOG: \"verbose\" is no level"), "{output}");
    let (exit, output) = run(CREWLET, &["fleet"], &[("CREWLET_API", "localhost:1")], "").await;
    assert!(exit == 2 && output.contains("CREWLET_API: an address begins with http://"), "{output}");
}
