//! Builds the worker against a base commit, and keeps the program in the target directory.
//!
//! Uses git, tar and cargo. The build shares the dependencies of the running gate. Tests: in this file.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::baseline::first_line;

/// The environment variable that names another base: a commit, a branch or a tag.
pub const BASE: &str = "CREWLET_BASE";

const MAIN: &str = "//! The worker of the timed gate.
#![allow(warnings)]
mod worker;
fn main() -> Result<(), Box<dyn std::error::Error>> { worker::main() }
";

const MANIFEST: &str = include_str!("../../Cargo.toml");

/// The commit that the working tree is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// The full commit id.
    pub commit: String,
    /// How the output calls it.
    pub name: String,
}

impl Base {
    /// The commit that `named` refers to, or else the last release.
    ///
    /// # Errors
    /// Git does not have that commit.
    pub fn find(named: Option<&str>) -> Result<Base, String> {
        let (name, revision) = match named {
            Some(named) => (named.to_owned(), named.to_owned()),
            None => last_release(&root().join("tests/released"))?,
        };
        let mut git = Command::new("git");
        git.args(["rev-parse", "--verify", "--quiet", "--end-of-options", &format!("{revision}^{{commit}}")]);
        let commit = output(git.current_dir(root())).map_err(|why| {
            format!(
                "git does not have the base, {name} ({why}). Run `git fetch --unshallow`, or set {BASE} to a commit"
            )
        })?;
        Ok(Base { commit: commit.trim().to_owned(), name })
    }

    /// The base's worker, with the profile of the program `gate`. Builds it on the first use.
    ///
    /// # Errors
    /// The step of the build that failed.
    pub fn worker(&self, gate: &Path) -> Result<PathBuf, String> {
        let (target, profile) = layout(gate)?;
        let selection = selection(&fs::read_to_string(parent_command()).unwrap_or_default());
        let mut inputs = DefaultHasher::new();
        (worker_source(), MAIN, first_line("rustc", &["--version"]), std::env::var_os("RUSTFLAGS")).hash(&mut inputs);
        let home = target.join("gate");
        let kept = home.join(format!("worker-{}-{profile}-{:016x}", self.commit, inputs.finish()));
        fs::create_dir_all(&home).map_err(at(&home))?;
        // Two gates would unpack into the same directory.
        let lock = fs::File::create(home.join("lock")).map_err(at(&home))?;
        lock.lock().map_err(at(&home))?;
        if !kept.exists() {
            println!("gate: building the base, once for this commit");
            let sources = home.join("sources");
            self.unpack(&sources)?;
            let built = build(&sources, target, profile, selection)?;
            fs::rename(built, &kept).map_err(at(&kept))?;
            fs::remove_dir_all(&sources).map_err(at(&sources))?;
        }
        Ok(kept)
    }

    /// Writes the base's workspace, with the worker as the only target of its package `benches`.
    fn unpack(&self, sources: &Path) -> Result<(), String> {
        if sources.exists() {
            fs::remove_dir_all(sources).map_err(at(sources))?;
        }
        let archive = sources.join("base.tar");
        let benches = sources.join("benches");
        fs::create_dir_all(&benches).map_err(at(&benches))?;
        output(Command::new("git").arg("archive").arg("-o").arg(&archive).arg(&self.commit).current_dir(root()))?;
        // With `-m` the files are newer than the build of any other base.
        output(Command::new("tar").arg("-xmf").arg(&archive).current_dir(sources))?;
        fs::remove_dir_all(&benches).and_then(|()| fs::create_dir(&benches)).map_err(at(&benches))?;
        let top = sources.join("Cargo.toml");
        let workspace = fs::read_to_string(&top).map_err(at(&top))?;
        fs::write(&top, with_own_version(&workspace)?).map_err(at(&top))?;
        for (name, text) in
            [("Cargo.toml", &*manifest(MANIFEST, &workspace)), ("main.rs", MAIN), ("worker.rs", worker_source())]
        {
            fs::write(benches.join(name), text).map_err(at(&benches))?;
        }
        Ok(())
    }
}

/// The worker without its tests. They use this crate, and cargo compiles a bench with `cfg(test)`.
fn worker_source() -> &'static str {
    include_str!("worker.rs").split("#[cfg(test)]").next().unwrap_or_default()
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn parent_command() -> String {
    format!("/proc/{}/cmdline", std::os::unix::process::parent_id())
}

/// The name and the commit of the highest version among the lists of releases.
fn last_release(directory: &Path) -> Result<(String, String), String> {
    let mut releases = Vec::new();
    for entry in fs::read_dir(directory).map_err(at(directory))? {
        let path = entry.map_err(at(directory))?.path();
        releases
            .extend(path.file_name().and_then(|name| version(name.to_str()?)).map(|version| (version, path.clone())));
    }
    let (_, path) = releases.into_iter().max().ok_or_else(|| format!("{}: no release", directory.display()))?;
    let list = fs::read_to_string(&path).map_err(at(&path))?;
    let commit = list.lines().next().and_then(|line| line.split_once(" commit ")?.1.get(..40));
    let commit = commit.ok_or_else(|| format!("{}: the first line names no commit", path.display()))?;
    Ok((format!("release {}", path.file_stem().unwrap_or_default().display()), commit.to_owned()))
}

/// The numbers in a file name such as `0.1.0.txt`.
fn version(file: &str) -> Option<Vec<u64>> {
    file.strip_suffix(".txt")?.split('.').map(|number| number.parse().ok()).collect()
}

/// The target directory and the profile of a program at `TARGET/PROFILE/deps/NAME`.
///
/// # Errors
/// The program is elsewhere.
pub fn layout(gate: &Path) -> Result<(&Path, &str), String> {
    let built = gate.parent().filter(|deps| deps.ends_with("deps")).and_then(Path::parent);
    let found = built.and_then(|built| Some((built.parent()?, built.file_name()?.to_str()?)));
    let (target, directory) = found.ok_or_else(|| format!("{} is outside cargo's target directory", gate.display()))?;
    Ok((target, if directory == "debug" { "dev" } else { directory }))
}

/// The packages to select, from the command line of the cargo that runs the gate. The selection decides the features of the
/// dependencies, so a wrong guess builds them again.
fn selection(command: &str) -> &'static str {
    let names_package = |word: &str| word.starts_with("-p") || word.starts_with("--package");
    if command.split('\0').any(names_package) { "--package=benches" } else { "--workspace" }
}

/// With another version, cargo keeps the base's crates apart from those of the working tree.
fn with_own_version(workspace: &str) -> Result<String, String> {
    let versioned = workspace.split_once("\nversion = \"").and_then(|(head, rest)| Some((head, rest.split_once('"')?)));
    let (head, (version, tail)) = versioned.ok_or("the base's Cargo.toml has no version")?;
    Ok(format!("{head}\nversion = \"{version}+base\"{tail}"))
}

/// The worker's manifest. It has every dependency of `own` that the base's workspace knows, so that their features match.
fn manifest(own: &str, workspace: &str) -> String {
    let mut text = "[package]\nname = \"benches\"\nversion.workspace = true\nedition.workspace = true\n".to_owned();
    for line in own.lines().skip_while(|line| *line != "[dependencies]").take_while(|line| !line.starts_with("[[")) {
        let name = line.split(['.', ' ']).next().unwrap_or_default();
        if line.starts_with('[') || workspace.contains(&format!("\n{name} = ")) {
            text += &format!("{line}\n");
        }
    }
    text + "[[bench]]\nname = \"worker\"\npath = \"main.rs\"\nharness = false\n"
}

/// Builds the worker, and returns its path. Cargo holds no lock while it runs the gate.
fn build(sources: &Path, target: &Path, profile: &str, selection: &str) -> Result<PathBuf, String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([
        "build",
        selection,
        "--bench=worker",
        "--profile",
        profile,
        "--message-format=json-render-diagnostics",
    ]);
    cargo.arg("--target-dir").arg(target).current_dir(sources);
    // Cargo sets these for the gate. The build script of ring watches them, and would run again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            cargo.env_remove(name);
        }
    }
    let messages = output(&mut cargo).map_err(|why| format!("the worker does not build against the base: {why}"))?;
    let mut messages = messages.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let built = messages.find_map(|message| message["executable"].as_str().map(PathBuf::from));
    built.ok_or_else(|| "cargo reported no worker program".to_owned())
}

/// The standard output of a command that succeeds.
fn output(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.stderr(Stdio::inherit()).output().map_err(|error| format!("start {program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{program} ended with {}", output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn at(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_release_is_the_highest_version() {
        assert!(version("0.10.0.txt") > version("0.9.1.txt") && version("0.9.1.txt").is_some());
        assert_eq!((version("tolerated.txt"), version("data")), (None, None));
        let (name, commit) = last_release(&root().join("tests/released")).unwrap();
        assert!(name.starts_with("release ") && commit.bytes().all(|byte| byte.is_ascii_hexdigit()), "{name} {commit}");
    }

    #[test]
    fn worker_source_stands_alone() {
        assert!(worker_source().contains("pub fn main()") && !worker_source().contains("crate::"));
    }

    #[test]
    fn missing_base_is_an_error_with_the_remedy() {
        let why = Base::find(Some("no-such-commit")).unwrap_err();
        assert!(why.contains("the base, no-such-commit") && why.contains("git fetch --unshallow"), "{why}");
    }

    #[test]
    fn build_follows_the_profile_and_the_packages_of_the_gate() {
        assert_eq!(layout(Path::new("/t/debug/deps/gate-1")), Ok((Path::new("/t"), "dev")));
        assert_eq!(layout(Path::new("/t/release/deps/gate-1")), Ok((Path::new("/t"), "release")));
        assert!(layout(Path::new("/usr/local/bin/gate")).is_err());
        assert_eq!(selection("cargo\0bench\0-p\0benches\0"), "--package=benches");
        assert_eq!(selection("cargo\0bench\0--profile\0dev\0"), "--workspace");
    }

    #[test]
    fn base_gets_its_own_version_and_only_dependencies_that_it_knows() {
        let workspace = "[workspace.package]\nversion = \"0.1.0\"\nengine = { version = \"=0.1.0\" }\n";
        assert_eq!(with_own_version(workspace), Ok(workspace.replace("\"0.1.0\"", "\"0.1.0+base\"")));
        let text = manifest(MANIFEST, workspace);
        assert!(text.contains("\n[dependencies]\nengine.workspace = true\n[dev-dependencies]\n[[bench]]\n"), "{text}");
    }
}
