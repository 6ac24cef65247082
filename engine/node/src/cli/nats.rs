//! The flags of a command that connects to a NATS by itself.
//!
//! No flag holds a secret, because other users can read a process's arguments. Uses [`engine::broker::Access`]. Tests:
//! `engine/node/tests/node/external/logins.rs`.

use std::path::{Path, PathBuf};

use coordproto::answer::BadArgument;
use engine::broker::{Access, ClientCertificate, Secret, Tls};
use engine::coordination::Connect;
use engine::store::nats::SettingNames;

use super::variables::{Text, path};

const FLAGS: SettingNames = SettingNames { replicas: "--replicas", prefix: "--prefix", size: "--bucket-mib" };

/// How to log in, and where the buckets are.
#[derive(clap::Args)]
#[group(id = "nats")]
#[command(next_help_heading = "External NATS")]
pub(crate) struct Args {
    /// A file with the token of the NATS.
    #[arg(long, env = "CREWLET_NATS_TOKEN_FILE", value_name = "FILE", value_parser = path())]
    token_file: Option<PathBuf>,
    /// A file with the seed of a user's nkey.
    #[arg(long, env = "CREWLET_NATS_NKEY_SEED_FILE", value_name = "FILE", value_parser = path())]
    nkey_seed_file: Option<PathBuf>,
    /// A `.creds` file.
    #[arg(long, env = "CREWLET_NATS_CREDENTIALS_FILE", value_name = "FILE", value_parser = path())]
    credentials_file: Option<PathBuf>,
    /// The PEM file of the servers' authorities, instead of the system's.
    #[arg(long, env = "CREWLET_NATS_CA", value_name = "FILE", value_parser = path())]
    ca: Option<PathBuf>,
    /// The PEM file of the client's certificate, for mutual TLS.
    #[arg(long, env = "CREWLET_NATS_CERTIFICATE", value_name = "FILE", value_parser = path(), requires = "key")]
    certificate: Option<PathBuf>,
    /// The PEM file of its key.
    #[arg(long, env = "CREWLET_NATS_KEY", value_name = "FILE", value_parser = path(), requires = "certificate")]
    key: Option<PathBuf>,
    /// Starts TLS before the server's greeting.
    #[arg(long)]
    handshake_first: bool,
    /// The JetStream domain.
    #[arg(long, env = "CREWLET_NATS_DOMAIN", value_parser = Text)]
    domain: Option<String>,
    /// The first part of every bucket's name. Default: `crewlet`.
    #[arg(long, env = "CREWLET_NATS_PREFIX", value_parser = Text)]
    prefix: Option<String>,
    /// The size of each bucket in MiB, or with a unit such as `2GiB`. Without it, new buckets are unlimited, and existing ones keep their size.
    #[arg(long, value_name = "MIB", value_parser = super::values::mebibytes)]
    bucket_mib: Option<u64>,
    /// The replicas of each bucket. Default: 3 in a cluster, else 1.
    #[arg(long, value_name = "N", value_parser = super::values::count::<u8, 1, 5>)]
    replicas: Option<u8>,
}

impl Args {
    /// The connection to the servers at `urls`. Await it to connect.
    pub(crate) fn connect(self, urls: &str) -> Result<Connect, BadArgument> {
        let client = self.certificate.zip(self.key).map(|(certificate, key)| ClientCertificate { certificate, key });
        let mut access = Access::external(urls, self.credentials_file, Tls { ca: self.ca, client })?;
        if let Some(file) = &self.token_file {
            access = access.with_token(secret("--token-file", file)?)?;
        }
        if let Some(file) = &self.nkey_seed_file {
            access = access.with_nkey(secret("--nkey-seed-file", file)?)?;
        }
        if self.handshake_first {
            access = access.with_tls_first();
        }
        if let Some(domain) = &self.domain {
            access = access.with_domain(domain)?;
        }
        if let Some(prefix) = &self.prefix {
            access = access.with_prefix(prefix)?;
        }
        if let Some(mib) = self.bucket_mib {
            access = access.with_bucket_bytes(None, mib << 20)?;
        }
        let connect = engine::connect_to(access).on_callers_runtime().setting_names(&FLAGS);
        Ok(self.replicas.into_iter().fold(connect, Connect::replicas))
    }
}

fn secret(flag: &'static str, file: &Path) -> Result<Secret, BadArgument> {
    let bad = |rule: String| BadArgument::new(flag, file.display().to_string(), rule);
    match engine::input::value(file).map_err(|error| bad(error.to_string()))?.trim() {
        "" => Err(bad("the file is empty".to_owned())),
        text => Ok(Secret::new(text)),
    }
}
