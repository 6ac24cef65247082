//! Where a node's keys come from, beside `secrets.keys`: its own key file, its cluster's secrets, and its copy of the fleet's record.
//!
//! Uses the file system. Tests: `engine/node/tests/node/sealed.rs`.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use coordproto::record::keyed::KeyedRecord;
use engine::broker::JoinCredential;
use hmac::{Hmac, KeyInit, Mac};
use jiff::Timestamp;
use nodeproto::record::keys::FleetKeys;
use secrecy::ExposeSecret;
use serde::Deserialize;
use sha2::Sha256;
use zeroize::Zeroizing;

use super::{Key, Material, generate, material};

/// The labels of what is derived from a cluster's secret. The password of the routes has another one.
const WRAPPING_KEY: &str = "crewlet wrapping key 1";
const WRAPPING_KEY_ID: &str = "crewlet wrapping key id 1";

/// The largest key file or copy of the record. The store takes no record of this size.
const FILE_BYTES_MAX: usize = 64 << 20;

/// The suffix of the note that the cluster has lost its record of keys.
const LOSS_NOTE: &str = ".keys-lost";

/// How the id of a wrapping key begins.
const SECRET_ID: &str = "cluster-secret:";
pub const JOIN_ID: &str = "cluster-secret:join-";

/// What the nodes of a fleet share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shape {
    /// The node is the whole fleet.
    Alone,
    /// They share the cluster's secret.
    Cluster,
    /// A client node. It opens what the members wrap for its join credential.
    Client,
    /// They share only the store, so no key can be kept from a reader of the store.
    #[default]
    External,
}

/// What the node file says about keys, beside `secrets.keys`.
#[derive(Clone, Default)]
pub struct Source {
    pub shape: Shape,
    /// The wrapping keys of the cluster's secret and of its previous one.
    pub secrets: Vec<(String, Material)>,
    /// The wrapping key of the cluster that a backup comes from. It only opens.
    pub former: Option<(String, Material)>,
    /// The node's database. The key file and the copy of the record lie beside it.
    pub database: Option<PathBuf>,
}

/// The wrapping key of a cluster's secret, with its id.
pub fn wrapping_key(secret: &str) -> (String, Material) {
    let derive = |label: &str| {
        let mut mac = <Hmac<Sha256> as KeyInit>::new_from_slice(secret.as_bytes()).expect("HMAC takes any key");
        mac.update(label.as_bytes());
        Zeroizing::new(<[u8; 32]>::from(mac.finalize().into_bytes()))
    };
    let id: String = derive(WRAPPING_KEY_ID)[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    (format!("{SECRET_ID}{id}"), derive(WRAPPING_KEY))
}

/// The wrapping key of a join credential. Its id counts as that of a secret, so its wraps end when no live node names it.
pub fn join_key(credential: &JoinCredential) -> (String, Material) {
    (format!("{JOIN_ID}{}", credential.id()), wrapping_key(credential.text().expose()).1)
}

/// Whether an id is that of a [`wrapping_key`].
pub(super) fn is_secret(id: &str) -> bool {
    id.starts_with(SECRET_ID)
}

/// A key as the lines of a node file.
pub fn lines(key: &Key) -> Zeroizing<String> {
    Zeroizing::new(format!("[[secrets.keys]]\nid = {:?}\nmaterial = {:?}\n", key.id, key.material.expose_secret()))
}

#[derive(Deserialize)]
struct KeyFile {
    secrets: Listed,
}

#[derive(Deserialize)]
struct Listed {
    keys: [Written; 1],
}

#[derive(Deserialize)]
struct Written {
    id: String,
    material: String,
}

/// The key in the text of a key file. It gives no reason, because the decoder's error would quote the key.
pub(super) fn parse_key(text: &str) -> Option<(String, Material)> {
    let KeyFile { secrets: Listed { keys: [key] } } = toml::from_str(text).ok()?;
    let material = material(&Zeroizing::new(key.material))?;
    super::is_id(&key.id).then_some((key.id, material))
}

impl Source {
    /// The file with the key that a lone node makes.
    pub fn key_file(&self) -> Option<PathBuf> {
        self.database.as_deref().map(|database| beside(database, ".key"))
    }

    /// The key in that file, if the file exists.
    pub(super) fn read_key(&self) -> io::Result<Option<(String, Material)>> {
        let Some(path) = self.key_file() else { return Ok(None) };
        let Some(text) = read(&path)?.map(Zeroizing::new) else { return Ok(None) };
        // An operator may have put the file back with an editor.
        let text = coordproto::input::text(&text).map_err(io::Error::other)?;
        let damaged = || io::Error::other("it holds no key. Put back the copy from your backup");
        parse_key(&text).ok_or_else(damaged).map(Some)
    }

    /// Makes the key file, unless it exists. Returns the key that it holds then.
    pub(super) fn make_key(&self) -> io::Result<(String, Material)> {
        let path = self.key_file().ok_or_else(|| io::Error::other("the node has no store.path"))?;
        let key = generate().map_err(io::Error::other)?;
        // A link never replaces a key that another process has just made.
        match place(&path, lines(&key).as_bytes(), |from, to| fs::hard_link(from, to)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            // Some file systems have no links. The lock of the database keeps other processes away there.
            Err(_) if !path.try_exists()? => place(&path, lines(&key).as_bytes(), |from, to| fs::rename(from, to))?,
            placed => placed?,
        }
        self.read_key()?.ok_or_else(|| io::Error::other("it was deleted just now"))
    }

    /// The fleet's record as this node saw it last.
    pub(super) fn read_copy(&self) -> io::Result<Option<FleetKeys>> {
        let Some(database) = &self.database else { return Ok(None) };
        let Some(text) = read(&beside(database, ".keys"))? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&text)?))
    }

    /// Keeps a copy of the record, so that the database opens without the fleet's store.
    pub(super) fn write_copy(&self, record: &FleetKeys) -> io::Result<()> {
        let Some(database) = &self.database else { return Ok(()) };
        place(&beside(database, ".keys"), &record.encode(), |from, to| fs::rename(from, to))
    }

    /// Whether this node has noted that the bucket of this creation time lost the record.
    pub(super) fn has_noted_loss(&self, created: Option<Timestamp>) -> io::Result<bool> {
        let Some(database) = &self.database else { return Ok(false) };
        Ok(read(&beside(database, LOSS_NOTE))? == Some(serde_json::to_vec(&created)?))
    }

    /// Notes the loss, so that a restart does not accept it.
    pub(super) fn note_loss(&self, created: Option<Timestamp>) -> io::Result<()> {
        let Some(database) = &self.database else { return Ok(()) };
        place(&beside(database, LOSS_NOTE), &serde_json::to_vec(&created)?, |from, to| fs::rename(from, to))
    }
}

/// Deletes the note of a lost record of keys. It blocks.
pub fn forget_loss(database: &Path) -> io::Result<()> {
    remove(&beside(database, LOSS_NOTE))
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn beside(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match engine::input::read(path, FILE_BYTES_MAX) {
        Ok(text) => Ok(Some(text)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes a file that only its owner reads. After a crash it is whole or absent.
fn place(path: &Path, text: &[u8], publish: impl Fn(&Path, &Path) -> io::Result<()>) -> io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let draft = beside(path, ".new");
    // A draft that a crash left may be a second name of the published file.
    remove(&draft)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    let published = file.write_all(text).and_then(|()| file.sync_all()).and_then(|()| publish(&draft, path));
    remove(&draft)?;
    published?;
    File::open(directory)?.sync_all()
}
