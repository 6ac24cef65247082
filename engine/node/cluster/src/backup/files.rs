//! The directory of a backup: one file for each part, a lone node's key, and the manifest. Every function here blocks.
//!
//! Uses [`nodeproto::backup::frame`]. Tests: `engine/node/tests/node/backup/files.rs`.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crewlet_state::seal::backup::BackupKey;
use nodeproto::backup::{Keys, Manifest, Part, frame, hex};
use sha2::{Digest, Sha256};

use super::Error;

const MANIFEST: &str = "manifest.json";

/// A copy of the key file of a lone node.
const KEY_FILE: &str = "node.db.key";
const KEY_FILE_BYTES_MAX: usize = 64 << 10;

/// A manifest has a few kilobytes. A larger file is not read to its end.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;

/// The most records in one request of a restore. A broker may sync its disk for each, and the request has 30 s.
const PAGE_RECORDS: u64 = 512;

/// Half of what nginx accepts in a request by default. A larger record travels alone.
const PAGE_BYTES: usize = 512 << 10;

/// Fails if the disk is known to have less than `spared` bytes free.
pub(super) fn check_space(dir: &Path, spared: u64) -> Result<(), Error> {
    if rustix::fs::statvfs(dir)
        .is_ok_and(|disk| disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < spared)
    {
        return Err(Error::io(dir)(std::io::Error::other(format!(
            "less than {} MiB of the disk are free",
            spared >> 20
        ))));
    }
    Ok(())
}

fn path_of(dir: &Path, part: &str) -> PathBuf {
    dir.join(format!("{part}.records"))
}

/// Creates a file that only its owner reads. It never replaces one, so two backups cannot mix.
fn create(path: &Path) -> Result<File, Error> {
    File::options().write(true).create_new(true).mode(0o600).open(path).map_err(Error::io(path))
}

fn open(path: &Path) -> Result<File, Error> {
    File::open(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => Error::Partial(path.to_owned()),
        _ => Error::io(path)(error),
    })
}

fn sync(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::io(dir))
}

/// Makes the directory, or accepts an empty one.
pub(super) fn prepare(dir: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(Error::io(dir))?;
    // A volume of its own has this directory from the start.
    let is_content = |entry: io::Result<fs::DirEntry>| !entry.is_ok_and(|entry| entry.file_name() == "lost+found");
    if fs::read_dir(dir).map_err(Error::io(dir))?.any(is_content) {
        return Err(Error::Occupied(dir.to_owned()));
    }
    Ok(())
}

/// Moves the node's key out of `keys` into its own file, if the node has sent it. A manifest is printed and sent around.
pub(super) fn store_key(dir: &Path, keys: &mut Keys) -> Result<(), Error> {
    let Some(text) = keys.key_file.take() else { return Ok(()) };
    let path = dir.join(KEY_FILE);
    let mut file = create(&path)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(Error::io(&path))?;
    keys.key_file_sha256 = Some(hex(&Sha256::digest(&text)));
    keys.needs = format!("It has its key in {KEY_FILE}, so a reader of the backup can read its secrets.");
    Ok(())
}

/// The text of the backup's key file. An operator may have added one to a backup that lacked it.
pub(super) fn read_key(dir: &Path, keys: &Keys) -> Result<Option<String>, Error> {
    let path = dir.join(KEY_FILE);
    let bytes = match engine::input::read(&path, KEY_FILE_BYTES_MAX) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(Error::io(&path)(error)),
        Err(_) if keys.key_file_sha256.is_some() => return Err(Error::Partial(path)),
        Err(_) => return Ok(None),
    };
    let damaged = |why: &str| Error::Damaged { path: path.clone(), why: why.to_owned() };
    if keys.key_file_sha256.as_ref().is_some_and(|listed| *listed != hex(&Sha256::digest(&bytes))) {
        return Err(damaged("the file differs from its checksum in the manifest"));
    }
    match coordproto::input::text(&bytes) {
        Ok(text) if BackupKey::parse(&text).is_some() => Ok(Some(String::from(&*text))),
        Ok(_) | Err(_) => Err(damaged("the file holds no key")),
    }
}

/// Writes the manifest, after all other files are on the disk.
pub(super) fn complete(dir: &Path, manifest: &Manifest) -> Result<(), Error> {
    let new = dir.join("manifest.new");
    let text = serde_json::to_string_pretty(manifest).expect("it has a JSON form") + "\n";
    let mut file = create(&new)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(Error::io(&new))?;
    sync(dir)?;
    fs::rename(&new, dir.join(MANIFEST)).map_err(Error::io(&new))?;
    sync(dir)
}

/// Checks the manifest, and every file against it.
pub fn verify(dir: &Path) -> Result<Manifest, Error> {
    fs::metadata(dir).map_err(Error::io(dir))?;
    let path = dir.join(MANIFEST);
    let mut text = Vec::new();
    open(&path)?.take(MANIFEST_BYTES_MAX + 1).read_to_end(&mut text).map_err(Error::io(&path))?;
    if text.len() as u64 > MANIFEST_BYTES_MAX {
        return Err(Error::Damaged { path, why: format!("it is above the limit of {} MiB", MANIFEST_BYTES_MAX >> 20) });
    }
    let manifest = serde_json::from_slice::<Manifest>(&text).map_err(|error| error.to_string());
    let manifest = manifest.and_then(|manifest| manifest.check().map(|()| manifest));
    let manifest = manifest.map_err(|why| Error::Damaged { path, why })?;
    read_key(dir, &manifest.keys)?;
    for part in &manifest.parts {
        let mut reader = Reader::open(dir, part)?;
        while reader.page()?.is_some() {}
    }
    Ok(manifest)
}

/// Writes one part.
pub(super) struct Writer {
    path: PathBuf,
    file: File,
    digest: Sha256,
    part: Part,
}

impl Writer {
    pub(super) fn create(dir: &Path, name: &str) -> Result<Writer, Error> {
        let path = path_of(dir, name);
        let mut part = Part::default();
        name.clone_into(&mut part.name);
        Ok(Writer { file: create(&path)?, path, digest: Sha256::new(), part })
    }

    pub(super) fn append(&mut self, frames: &[u8], records: u64) -> Result<(), Error> {
        self.digest.update(frames);
        self.part.records += records;
        self.part.bytes += frames.len() as u64;
        self.file.write_all(frames).map_err(Error::io(&self.path))
    }

    pub(super) fn close(mut self) -> Result<Part, Error> {
        self.file.sync_all().map_err(Error::io(&self.path))?;
        self.part.sha256 = hex(&self.digest.finalize());
        Ok(self.part)
    }
}

/// Reads one part in pages, and checks it at its end.
pub(super) struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    digest: Sha256,
    part: Part,
    records: u64,
    /// The lengths of a frame that did not fit into the last page.
    next: Option<[u8; frame::HEAD_BYTES]>,
}

impl Reader {
    pub(super) fn open(dir: &Path, part: &Part) -> Result<Reader, Error> {
        let path = path_of(dir, &part.name);
        let file = open(&path)?;
        let bytes = file.metadata().map_err(Error::io(&path))?.len();
        if bytes != part.bytes {
            let why = format!("the file has {bytes} bytes, and the manifest says {}", part.bytes);
            return Err(Error::Damaged { path, why });
        }
        let file = BufReader::new(file);
        Ok(Reader { path, file, digest: Sha256::new(), part: part.clone(), records: 0, next: None })
    }

    /// The number of records before the next page, and its frames. `None` at the end of an intact file.
    pub(super) fn page(&mut self) -> Result<Option<(u64, Bytes)>, Error> {
        let offset = self.records;
        let mut page = Vec::new();
        while self.records - offset < PAGE_RECORDS
            && let Some(head) = self.head()?
        {
            let start = page.len();
            let size = frame::size(head).map_err(|why| self.damaged(why))?;
            if start > 0 && start + size > PAGE_BYTES {
                self.next = Some(head);
                break;
            }
            page.extend(head);
            let rest = (size - head.len()) as u64;
            let read = (&mut self.file).take(rest).read_to_end(&mut page).map_err(Error::io(&self.path))?;
            if read as u64 != rest {
                return Err(self.damaged("the last record is cut off"));
            }
            self.records += 1;
        }
        if !page.is_empty() {
            self.digest.update(&page);
            return Ok(Some((offset, page.into())));
        }
        if hex(&self.digest.clone().finalize()) != self.part.sha256 || self.records != self.part.records {
            return Err(self.damaged("the file differs from its checksum in the manifest"));
        }
        Ok(None)
    }

    fn head(&mut self) -> Result<Option<[u8; frame::HEAD_BYTES]>, Error> {
        if self.next.is_some() || self.file.fill_buf().map_err(Error::io(&self.path))?.is_empty() {
            return Ok(self.next.take());
        }
        let mut head = [0; frame::HEAD_BYTES];
        match self.file.read_exact(&mut head) {
            Ok(()) => Ok(Some(head)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Err(self.damaged("the last record is cut off"))
            }
            Err(error) => Err(Error::io(&self.path)(error)),
        }
    }

    fn damaged(&self, why: impl Into<String>) -> Error {
        Error::Damaged { path: self.path.clone(), why: why.into() }
    }
}
