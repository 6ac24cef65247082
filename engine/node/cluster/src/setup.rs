//! Writes the directories of a fleet's hosts, and keeps its CA. It never loses the content of a file. Every function blocks.
//!
//! Uses `plan` and `rcgen`. Tests: `engine/node/tests/node/unattended/init.rs`.

mod model;
mod plan;

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use coordproto::slot::days;
use engine::broker::JoinCredential;
use jiff::Timestamp;
use nodeproto::backup::hex;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};

use self::model::Model;
pub use self::plan::Host;
use self::plan::Plan;

/// The subdirectory that stays with the operator.
const OPERATOR: &str = "operator";

/// The operator's file with the newest join credential, and a member's file with all that it admits.
const CREDENTIAL: &str = "join-credential";
const CREDENTIALS: &str = "join-credentials";

/// The file with the token that Prometheus sends.
const METRICS_TOKEN: &str = "metrics-token";

const CA_VALID_FOR: Duration = days(20 * 365);

/// A certificate begins a tenth of its life early, up to this, because clocks differ.
const EARLY_MAX: Duration = Duration::from_secs(3600);

const TEXT_BYTES_MAX: usize = 1 << 20;

const UNIT: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/deploy/crewlet.service"));

/// Why files were not written.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Invalid(String),
    #[error("{}: the directory is not empty, and nothing was written", .0.display())]
    Occupied(PathBuf),
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot make a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
}

/// One run of the command in a fleet's directory.
pub struct Setup {
    dir: PathBuf,
    operator: PathBuf,
    now: Timestamp,
    valid_for: Duration,
}

impl Setup {
    pub fn new(dir: &Path, now: Timestamp, valid_for: Duration) -> Result<Setup, Error> {
        if !(Duration::from_secs(1)..=CA_VALID_FOR).contains(&valid_for) {
            return Err(Error::Invalid("--valid-for: from a second to 20 years, the life of the CA".to_owned()));
        }
        let dir = std::path::absolute(dir).map_err(at(dir))?;
        Ok(Setup { operator: dir.join(OPERATOR), dir, now, valid_for })
    }

    /// When the certificates of this run expire.
    pub fn until(&self) -> Timestamp {
        self.now + self.valid_for
    }

    /// Where a member's join credentials are, unless the operator has named another file.
    pub fn credentials_file(&self, id: &str) -> PathBuf {
        self.dir.join(id).join(CREDENTIALS)
    }

    pub fn create(
        &self,
        name: String,
        members: Vec<Host>,
        api_port: u16,
        client_port: Option<u16>,
    ) -> Result<(), Error> {
        let plan = Plan { name, api_port, client_port, members, others: Vec::new() };
        plan.check().and_then(|()| plan.check_members()).map_err(Error::Invalid)?;
        [&self.dir, &self.operator].into_iter().try_for_each(|dir| empty_directory(dir))?;
        let key = KeyPair::generate()?;
        let ca = self.authority()?.self_signed(&key)?.pem();
        write_new(&self.operator.join("ca.key"), &key.serialize_pem())?;
        write_new(&self.operator.join("ca.pem"), &ca)?;
        for name in ["cluster-secret", "token", METRICS_TOKEN] {
            let secret = random::<32>().map_err(at(&self.operator))?;
            write_new(&self.operator.join(name), &format!("{}\n", hex(&secret)))?;
        }
        if client_port.is_some() {
            let credential = JoinCredential::generate(&self.operator.join("ca.pem")).map_err(at(&self.operator))?;
            write_new(&self.operator.join(CREDENTIAL), &format!("{}\n", credential.text().expose()))?;
        }
        plan.members.iter().try_for_each(|host| self.write_host(&plan, host, None))?;
        self.save(&plan, true)
    }

    pub fn add(&self, host: Host) -> Result<(), Error> {
        let mut plan = self.plan()?;
        let model = Model::all(&self.dir, &plan, &host.id)?.into_iter().next();
        let is_member = model.as_ref().is_some_and(|model| model.lists(&host.id));
        let listed_port = model.as_ref().and_then(|model| model.port_of(&host.id));
        let host = host.dialled_at(listed_port);
        if is_member { &mut plan.members } else { &mut plan.others }.push(host.clone());
        plan.check().map_err(Error::Invalid)?;
        self.write_host(&plan, &host, model)?;
        self.save(&plan, is_member)
    }

    /// Returns where the node's files are now.
    pub fn remove(&self, id: &str) -> Result<PathBuf, Error> {
        let mut plan = self.plan()?;
        if plan.hosts().all(|host| host.id != id) {
            return Err(Error::Invalid(format!("the fleet has no node {id}")));
        }
        let is_member = plan.members.iter().any(|host| host.id == id);
        if Model::all(&self.dir, &plan, id)?.iter().map(|model| model.lists(id)).max().unwrap_or(is_member) {
            return Err(Error::Invalid(format!(
                "{id} is a member. First replace it in stream.cluster.peers of each node file"
            )));
        }
        let dir = self.dir.join(id);
        let kept = self.operator.join(format!("removed-{id}-{}", self.now.as_millisecond()));
        if dir.exists() {
            fs::rename(&dir, &kept).map_err(at(&dir))?;
        }
        [&mut plan.members, &mut plan.others].into_iter().for_each(|hosts| hosts.retain(|host| host.id != id));
        self.save(&plan, is_member).map(|()| kept)
    }

    fn save(&self, plan: &Plan, has_other_members: bool) -> Result<(), Error> {
        let env = has_other_members.then(|| (self.operator.join("env"), plan.env_file(&self.operator)));
        self.replace(env.into_iter().chain([(self.operator.join("fleet.json"), json(plan))]).collect())
    }

    /// Each node keeps its key, so one rename changes its pair, and no secret has to travel.
    pub fn renew(&self) -> Result<(), Error> {
        let renewed = |host: &Host| {
            let dir = self.dir.join(&host.id);
            Ok((dir.join("node.pem"), self.issue(host, &read_key(&dir.join("node.key"))?)?))
        };
        self.replace(self.plan()?.hosts().map(renewed).collect::<Result<_, Error>>()?)
    }

    pub fn rename(&self, name: &str) -> Result<(), Error> {
        let mut plan = self.plan()?;
        let mut files = Vec::new();
        if plan.name == name {
            return Err(Error::Invalid(format!("the cluster is named {name} already")));
        }
        let old = plan.name_lines();
        name.clone_into(&mut plan.name);
        plan.check().map_err(Error::Invalid)?;
        for path in plan.hosts().map(|host| self.dir.join(&host.id).join("node.toml")) {
            let text = read(&path)?.replace(&old, &plan.name_lines());
            if !text.contains(&plan.name_lines()) {
                return Err(Error::Invalid(format!(
                    "{}: its stream.cluster.name was edited. Change the files yourself",
                    path.display()
                )));
            }
            files.push((path, text));
        }
        files.push((self.operator.join("fleet.json"), json(&plan)));
        self.replace(files)
    }

    fn plan(&self) -> Result<Plan, Error> {
        let path = self.operator.join("fleet.json");
        serde_json::from_str(&read(&path)?).map_err(io::Error::from).map_err(at(&path))
    }

    fn write_host(&self, plan: &Plan, host: &Host, model: Option<Model>) -> Result<(), Error> {
        let dir = self.dir.join(&host.id);
        let key = KeyPair::generate()?;
        let mut files = BTreeMap::from([(PathBuf::from("node.toml"), plan.node_file(host))]);
        for name in ["ca.pem", "cluster-secret", "token"] {
            files.insert(name.into(), read(&self.operator.join(name))?);
        }
        if let Some(model) = model {
            files.extend(model.files_for(host, &plan.node_file(host))?);
        } else {
            files.insert(METRICS_TOKEN.into(), read(&self.operator.join(METRICS_TOKEN))?);
            if plan.client_port.is_some() && plan.is_member(&host.id) {
                files.insert(CREDENTIALS.into(), read(&self.operator.join(CREDENTIAL))?);
            }
        }
        let own = [
            ("node.pem", self.issue(host, &key)?),
            ("node.key", key.serialize_pem()),
            ("crewlet.service", UNIT.replace("/etc/crewlet/node.toml", "/var/lib/crewlet/node.toml")),
        ];
        files.extend(own.map(|(name, text)| (name.into(), text)));
        empty_directory(&dir)?;
        files.iter().try_for_each(|(name, text)| write_new(&dir.join(name), text))
    }

    fn certificate(&self, name: &str, hosts: Vec<String>, valid_for: Duration) -> Result<CertificateParams, Error> {
        let mut params = CertificateParams::new(hosts)?;
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(self.now.as_second().unsigned_abs());
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = (now - EARLY_MAX.min(valid_for / 10)).into();
        params.not_after = (now + valid_for).into();
        // The default follows from the key, and a browser refuses two certificates with one number.
        params.serial_number = Some(random::<16>().map_err(at(&self.operator))?.to_vec().into());
        Ok(params)
    }

    fn authority(&self) -> Result<CertificateParams, Error> {
        let mut params = self.certificate("Crewlet fleet CA", Vec::new(), CA_VALID_FOR)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(params)
    }

    fn issue(&self, host: &Host, key: &KeyPair) -> Result<String, Error> {
        let issuer = Issuer::new(self.authority()?, read_key(&self.operator.join("ca.key"))?);
        let mut params = self.certificate(&host.id, host.names(), self.valid_for)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &issuer)?.pem())
    }

    /// Replaces each file in one step, and keeps its earlier content beside it.
    fn replace(&self, files: Vec<(PathBuf, String)>) -> Result<(), Error> {
        for (path, text) in files {
            let [earlier, new] = ["before", "new"]
                .map(|kind| path.with_added_extension(format!("{kind}-{}", self.now.as_millisecond())));
            if path.exists() {
                fs::copy(&path, &earlier).map_err(at(&earlier))?;
            }
            write_new(&new, &text)?;
            fs::rename(&new, &path).map_err(at(&path))?;
        }
        Ok(())
    }
}

fn at(path: &Path) -> impl Fn(io::Error) -> Error {
    move |source| Error::Io { path: path.to_owned(), source }
}

fn json(plan: &Plan) -> String {
    serde_json::to_string_pretty(plan).expect("it has a JSON form") + "\n"
}

fn random<const BYTES: usize>() -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

fn read(path: &Path) -> Result<String, Error> {
    engine::input::text(path, TEXT_BYTES_MAX).map_err(at(path))
}

fn read_key(path: &Path) -> Result<KeyPair, Error> {
    KeyPair::from_pem(&read(path)?).map_err(io::Error::other).map_err(at(path))
}

fn empty_directory(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(at(path))?;
    fs::read_dir(path).map_err(at(path))?.next().map_or(Ok(()), |_| Err(Error::Occupied(path.to_owned())))
}

/// Writes a file that only its owner reads.
fn write_new(path: &Path, text: &str) -> Result<(), Error> {
    path.parent().map_or(Ok(()), |dir| DirBuilder::new().recursive(true).mode(0o700).create(dir)).map_err(at(path))?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).map_err(at(path))?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(at(path))
}
