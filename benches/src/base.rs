//! The base commit of a gate: finds it, builds in its sources, and keeps the result in the target directory.
//!
//! Uses git, tar and cargo. The build shares the dependencies of the running gate. Tests: in this file.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fmt, fs};

use crate::baseline::first_line;

/// The environment variable that names another base: a commit, a branch or a tag.
const BASE: &str = "CREWLET_BASE";

/// What the last release promises.
const RELEASED: &str = "tests/released/surface.txt";

/// The commit that the working tree is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Base {
    /// The full commit id.
    pub commit: String,
    /// How the output calls it.
    pub name: String,
}

/// The unpacked sources of a base.
pub(crate) struct Checkout {
    pub(crate) sources: PathBuf,
    layout: Layout,
}

/// Where and how cargo has built the running gate.
#[derive(Debug, PartialEq, Eq)]
pub struct Layout {
    target: PathBuf,
    /// The name of cargo's profile.
    pub profile: String,
}

impl fmt::Display for Base {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}, commit {}", self.name, self.commit)
    }
}

impl Base {
    /// The base that `CREWLET_BASE` names, if it is set.
    ///
    /// # Errors
    /// Git does not have that commit.
    pub fn named() -> Result<Option<Base>, String> {
        let named = engine::input::variable(BASE).map_err(|error| error.to_string())?;
        named.map(|named| Base::find(&named, &named)).transpose()
    }

    /// The last release.
    ///
    /// # Errors
    /// Git does not have that commit.
    pub fn last_release() -> Result<Base, String> {
        let (name, commit) = last_release()?;
        Base::find(&name, &commit)
    }

    /// The last commit that changed this file of the workspace.
    ///
    /// # Errors
    /// Why the history does not show that commit.
    pub fn last_change_of(file: &str) -> Result<Base, String> {
        let commit = last_change(&root(), file)?;
        Ok(Base { commit, name: format!("the last change of {file}") })
    }

    fn find(name: &str, revision: &str) -> Result<Base, String> {
        let found =
            git(&root(), &["rev-parse", "--verify", "--quiet", "--end-of-options", &format!("{revision}^{{commit}}")]);
        let commit = found.map_err(|why| {
            format!(
                "git does not have the base, {name} ({why}). Run `git fetch --unshallow`, or set {BASE} to a commit"
            )
        })?;
        Ok(Base { commit: commit.trim().to_owned(), name: name.to_owned() })
    }

    /// The text of a file of the workspace in this commit.
    pub(crate) fn read(&self, file: &str) -> Result<String, String> {
        git(&root(), &["show", &format!("{}:./{file}", self.commit)])
    }

    /// The file that `make` produces from the base's sources. It is made once for each commit, compiler and `inputs`.
    pub(crate) fn kept(
        &self,
        name: &str,
        inputs: impl Hash,
        make: impl FnOnce(&Checkout) -> Result<PathBuf, String>,
    ) -> Result<PathBuf, String> {
        let layout = Layout::of_this_program()?;
        let mut hash = DefaultHasher::new();
        (inputs, first_line("rustc", &["--version"]), std::env::var_os("RUSTFLAGS")).hash(&mut hash);
        let home = layout.gate_dir();
        let kept = home.join(format!("{name}-{}-{}-{:016x}", self.commit, layout.profile, hash.finish()));
        fs::create_dir_all(&home).map_err(at(&home))?;
        // Two gates would unpack into the same directory.
        let lock = fs::File::create(home.join("lock")).map_err(at(&home))?;
        lock.lock().map_err(at(&home))?;
        if !kept.exists() {
            println!("building the base, once for this commit");
            let checkout = Checkout { sources: home.join("sources"), layout };
            self.unpack(&checkout.sources)?;
            fs::rename(make(&checkout)?, &kept).map_err(at(&kept))?;
            fs::remove_dir_all(&checkout.sources).map_err(at(&checkout.sources))?;
        }
        Ok(kept)
    }

    fn unpack(&self, sources: &Path) -> Result<(), String> {
        if sources.exists() {
            fs::remove_dir_all(sources).map_err(at(sources))?;
        }
        fs::create_dir_all(sources).map_err(at(sources))?;
        let archive = sources.join("base.tar");
        output(Command::new("git").arg("archive").arg("-o").arg(&archive).arg(&self.commit).current_dir(root()))?;
        // With `-m` the files are newer than the build of any other base.
        output(Command::new("tar").arg("-xmf").arg(&archive).current_dir(sources))?;
        let top = sources.join("Cargo.toml");
        let workspace = fs::read_to_string(&top).map_err(at(&top))?;
        fs::write(&top, with_own_version(&workspace)?).map_err(at(&top))
    }
}

impl Checkout {
    /// A command of cargo with the profile and the packages of the running gate. Cargo holds no lock while it runs the gate.
    pub(crate) fn cargo(&self, subcommand: &str) -> Command {
        let selection = selection(&fs::read_to_string(parent_command()).unwrap_or_default());
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args([subcommand, selection, "--profile", &self.layout.profile]);
        cargo.arg("--target-dir").arg(&self.layout.target).current_dir(&self.sources);
        // Cargo sets these for the gate. The build script of ring watches them, and would run again.
        for (name, _) in std::env::vars_os() {
            if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                cargo.env_remove(name);
            }
        }
        cargo
    }
}

impl Layout {
    /// The layout of the running gate.
    ///
    /// # Errors
    /// It runs outside cargo's target directory.
    pub fn of_this_program() -> Result<Layout, String> {
        Layout::of(&std::env::current_exe().map_err(|error| format!("this program's own path: {error}"))?)
    }

    /// The layout of a program at `TARGET/PROFILE/build/PACKAGE/HASH/out/NAME`.
    fn of(gate: &Path) -> Result<Layout, String> {
        let built = gate.ancestors().nth(4).filter(|build| build.ends_with("build")).and_then(Path::parent);
        let found = built.and_then(|built| Some((built.parent()?, built.file_name()?.to_str()?)));
        let (target, directory) =
            found.ok_or_else(|| format!("{} is outside cargo's target directory", gate.display()))?;
        let profile = if directory == "debug" { "dev" } else { directory };
        Ok(Layout { target: target.to_owned(), profile: profile.to_owned() })
    }

    /// Where the gates keep their files.
    pub(crate) fn gate_dir(&self) -> PathBuf {
        self.target.join("gate")
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn parent_command() -> String {
    format!("/proc/{}/cmdline", std::os::unix::process::parent_id())
}

/// The name and the commit of the last release, from the first line of its list: `# Release VERSION is commit ID`.
fn last_release() -> Result<(String, String), String> {
    let path = root().join(RELEASED);
    let list = fs::read_to_string(&path).map_err(at(&path))?;
    let named = list.lines().next().and_then(|line| line.strip_prefix("# Release ")?.split_once(" is commit "));
    let (version, commit) = named.ok_or_else(|| format!("{RELEASED}: the first line names no release"))?;
    Ok((format!("release {version}"), commit.to_owned()))
}

/// The last commit that changed `file`, in the repository of `directory`.
fn last_change(directory: &Path, file: &str) -> Result<String, String> {
    let commits = git(directory, &["log", "-1", "--format=%H %P", "--", file])?;
    // In a shallow clone, the oldest commit has no parent and seems to add every file. It may be the working tree itself.
    match commits.split_whitespace().collect::<Vec<_>>()[..] {
        [commit, _parent, ..] => Ok(commit.to_owned()),
        _ => Err(format!("this clone lacks the history of {file}; run `git fetch --unshallow`")),
    }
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

fn git(directory: &Path, arguments: &[&str]) -> Result<String, String> {
    output(Command::new("git").args(arguments).current_dir(directory))
}

/// The standard output of a command that succeeds.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.stderr(Stdio::inherit()).output().map_err(|error| format!("start {program}: {error}"))?;
    if !output.status.success() {
        return Err(format!("{program} ended with {}", output.status));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(crate) fn at(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_release_is_named_by_its_list() {
        let (name, commit) = last_release().unwrap();
        assert!(name.starts_with("release ") && commit.bytes().all(|byte| byte.is_ascii_hexdigit()), "{name} {commit}");
    }

    #[test]
    fn missing_base_is_an_error_with_the_remedy() {
        let why = Base::find("no-such-commit", "no-such-commit").unwrap_err();
        assert!(why.contains("the base, no-such-commit") && why.contains("git fetch --unshallow"), "{why}");
    }

    #[test]
    fn last_change_is_found_in_a_whole_clone_and_not_in_a_shallow_one() {
        let dir = tempfile::tempdir().unwrap();
        let whole = dir.path().join("whole");
        git(dir.path(), &["init", "--quiet", "whole"]).unwrap();
        let mut commits = Vec::new();
        for file in ["code", "table", "later code"] {
            fs::write(whole.join(file), file).unwrap();
            git(&whole, &["add", file]).unwrap();
            let settings = ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"];
            git(&whole, &[&settings[..], &["commit", "--quiet", "--no-verify", "-m", file]].concat()).unwrap();
            commits.push(git(&whole, &["rev-parse", "HEAD"]).unwrap().trim().to_owned());
        }
        assert_eq!(last_change(&whole, "table").as_ref(), Ok(&commits[1]));
        git(dir.path(), &["clone", "--quiet", "--depth=1", &format!("file://{}", whole.display()), "shallow"]).unwrap();
        assert!(last_change(&dir.path().join("shallow"), "table").unwrap_err().contains("git fetch --unshallow"));
    }

    #[test]
    fn build_follows_the_profile_and_the_packages_of_the_gate() {
        let layout = |profile: &str| Ok(Layout { target: "/t".into(), profile: profile.to_owned() });
        assert_eq!(Layout::of(Path::new("/t/debug/build/benches/1/out/gate-1")), layout("dev"));
        assert_eq!(Layout::of(Path::new("/t/release/build/benches/1/out/gate-1")), layout("release"));
        assert!(Layout::of(Path::new("/usr/local/bin/gate")).is_err());
        assert_eq!(selection("cargo\0bench\0-p\0benches\0"), "--package=benches");
        assert_eq!(selection("cargo\0bench\0--profile\0dev\0"), "--workspace");
    }

    #[test]
    fn base_gets_its_own_version() {
        let workspace = "[workspace.package]\nversion = \"0.1.0\"\n";
        assert_eq!(with_own_version(workspace), Ok(workspace.replace("\"0.1.0\"", "\"0.1.0+base\"")));
    }
}
