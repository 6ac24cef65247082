//! Runs a program to its end.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use engine::env::Env;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::SOON;

/// Runs a program with only these variables and `PATH`. Returns its exit code and all that it printed.
pub async fn run(program: &str, args: &[&str], variables: &[(&str, &str)], input: &str) -> (i32, String) {
    let (env, mut command) = (Env::system(), Command::new(program));
    command.args(args).env_clear().env("PATH", std::env::var("PATH").unwrap()).envs(variables.iter().copied());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().unwrap_or_else(|error| panic!("{program}: {error}"));
    // The program may end before it reads.
    let _unread = child.stdin.take().unwrap().write_all(input.as_bytes()).await;
    let ended = env.within(env.now() + SOON, child.wait_with_output()).await;
    let output = ended.unwrap_or_else(|_| panic!("{program} {args:?} does not end")).unwrap();
    (output.status.code().unwrap(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

pub fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A program, or the directory `examples`, that cargo has built with this test.
pub fn built(name: &str) -> PathBuf {
    // A test is at `PROFILE/build/PACKAGE/HASH/out/NAME`.
    std::env::current_exe().unwrap().ancestors().nth(5).unwrap().join(name)
}

/// Writes an executable script from another process. If this process had it open while another test forks, it could not be
/// run.
pub fn script(dir: &Path, name: &str, body: &str) -> PathBuf {
    let path = dir.join(name);
    let mut writer = std::process::Command::new("/bin/sh")
        .args(["-c", "cat >\"$0\" && chmod 755 \"$0\""])
        .arg(&path)
        .stdin(Stdio::piped())
        .spawn()
        .expect("a shell");
    let mut input = writer.stdin.take().expect("a pipe");
    std::io::Write::write_all(&mut input, format!("#!/bin/sh\n{body}\n").as_bytes()).expect("the script is written");
    drop(input);
    assert!(writer.wait().expect("the shell ends").success());
    path
}
