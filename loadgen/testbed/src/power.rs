//! A disk that can lose power: an ext4 file system on a loop device. It needs root, `mkfs.ext4` and `mount`.
//!
//! A killed process loses nothing, because the kernel keeps its writes. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{fs, io};

/// The size of the file system. Its image is sparse.
const BYTES: u64 = 2 << 30;
/// How often to copy an image that the kernel writes to meanwhile.
const COPIES_MAX: usize = 100;

/// A mounted disk. Dropping it unmounts it, and leaves its image. All calls block.
pub struct PowerDisk {
    directory: PathBuf,
    image: PathBuf,
}

impl PowerDisk {
    /// Mounts an empty file system on this directory. Its image lies beside that.
    pub fn create(directory: &Path) -> io::Result<PowerDisk> {
        let image = directory.with_extension("img");
        fs::create_dir_all(directory)?;
        fs::File::create_new(&image)?.set_len(BYTES)?;
        // A lazy start would write in the background for minutes.
        run(Command::new("mkfs.ext4").args(["-q", "-F", "-E", "lazy_itable_init=0"]).arg(&image))?;
        let disk = PowerDisk { directory: directory.to_owned(), image };
        disk.mount()?;
        Ok(disk)
    }

    /// Drops all that the kernel has not written to the device, and mounts the rest. Kill the disk's processes first.
    pub fn cut(&self) -> io::Result<()> {
        let copy = self.image.with_extension("cut");
        self.copy_at_one_instant(&copy)?;
        // This writes the lost data to the old image.
        run(Command::new("umount").arg(&self.directory))?;
        fs::rename(copy, &self.image)?;
        self.mount()
    }

    fn mount(&self) -> io::Result<()> {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.directory)).map(drop)
    }

    /// A copy during a write could mix two states, which no power cut does.
    fn copy_at_one_instant(&self, copy: &Path) -> io::Result<()> {
        let device = run(Command::new("findmnt").args(["-n", "-o", "SOURCE"]).arg(&self.directory))?;
        let counters = Path::new("/sys/block").join(device.trim().trim_start_matches("/dev/"));
        let activity = || Ok::<_, io::Error>([fs::read(counters.join("stat"))?, fs::read(counters.join("inflight"))?]);
        for _ in 0..COPIES_MAX {
            let before = activity()?;
            run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(copy))?;
            if activity()? == before {
                return Ok(());
            }
        }
        Err(io::Error::other(format!("{} is still in use", self.directory.display())))
    }
}

impl Drop for PowerDisk {
    fn drop(&mut self) {
        if let Err(error) = run(Command::new("umount").arg("--lazy").arg(&self.directory)) {
            tracing::warn!(%error, "disk_not_unmounted");
        }
    }
}

/// Returns the output of a command that succeeds.
fn run(command: &mut Command) -> io::Result<String> {
    let failed = |command: &Command, why: &dyn std::fmt::Display| {
        io::Error::other(format!("a power cut needs root and loop devices: {command:?}: {why}"))
    };
    match command.output() {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(output) => Err(failed(command, &String::from_utf8_lossy(&output.stderr).trim())),
        Err(error) => Err(failed(command, &error)),
    }
}
