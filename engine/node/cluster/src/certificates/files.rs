//! Reads a node's certificate files, and says which cannot work or expire soon.
//!
//! Uses `rustls` and `x509-parser`. Tests: in this file.

use std::path::{Path, PathBuf};

use engine::broker::{JoinCredential, Tls};
use jiff::{SignedDuration, Timestamp};
use nodeproto::fault::Kind;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{Error, InconsistentKeys};
use sha2::{Digest, Sha256};
use x509_parser::certificate::X509Certificate;

use super::handshake::{self, Failure};
use crate::broker::RouteTls;

/// A certificate expires soon in the last quarter of its life, and for this long at most. ACME clients renew earlier.
const SOON_MAX: SignedDuration = SignedDuration::from_hours(21 * 24);

pub const CREDENTIALS_FILE: &str = "stream.cluster.clients.credentials_file";

type Chain = Vec<CertificateDer<'static>>;

/// The files of one use.
#[derive(Clone, Debug)]
pub enum Files {
    /// The chain of the API, which checks its key itself.
    Api(PathBuf),
    /// Those of the node's broker, and the host at which the others dial a member.
    Routes(RouteTls, Option<String>),
    External(Tls),
    /// Those that a member admits.
    JoinCredentials(PathBuf),
}

/// What a file had when it was read.
#[derive(Clone, Debug)]
pub struct Inspected {
    /// The key of the node file that names it.
    pub setting: &'static str,
    path: PathBuf,
    /// From when until when. `None` if that cannot be read.
    pub(super) valid: Option<(Timestamp, Timestamp)>,
    /// Why it cannot work at any time.
    pub(super) flaw: Option<String>,
    /// Why it is unknown whether the other brokers accept it.
    pub doubt: Option<String>,
}

impl Inspected {
    /// Its fault at this time, with the cause.
    pub fn trouble(&self, now: Timestamp) -> Option<(Kind, String)> {
        let (kind, why) = match (&self.flaw, self.valid) {
            (Some(flaw), _) => (Kind::CertificateInvalid, flaw.clone()),
            (_, Some((_, until))) if now > until => (Kind::CertificateInvalid, format!("it expired at {until}")),
            (_, Some((from, _))) if now < from => (Kind::CertificateInvalid, format!("it is not valid before {from}")),
            (_, Some((from, until))) if now.duration_until(until) < SOON_MAX.min(from.duration_until(until) / 4) => {
                (Kind::CertificateExpiring, format!("it expires at {until}"))
            }
            _ => return None,
        };
        Some((kind, self.label() + &why))
    }

    /// What its troubles begin with.
    pub(super) fn label(&self) -> String {
        let what = if self.setting == CREDENTIALS_FILE { "file" } else { "certificate" };
        format!("the {what} {}: ", self.path.display())
    }
}

impl Files {
    /// Whether this machine has all of them.
    pub fn exist(&self) -> bool {
        self.paths().into_iter().all(|path| std::fs::File::open(path).is_ok_and(|_| path.is_file()))
    }

    fn paths(&self) -> Vec<&PathBuf> {
        match self {
            Files::Api(path) | Files::JoinCredentials(path) => vec![path],
            Files::Routes(RouteTls { certificate, key, ca }, _) => vec![certificate, key, ca],
            Files::External(Tls { ca, client }) => {
                client.iter().flat_map(|pair| [&pair.certificate, &pair.key]).chain(ca).collect()
            }
        }
    }

    /// Changes with their content. A mounted file may keep its time. It blocks.
    pub fn digest(&self) -> [u8; 32] {
        let content = |path| engine::input::pem(path).unwrap_or_else(|error| error.to_string().into_bytes());
        self.paths().into_iter().map(content).fold(Sha256::new(), Sha256::chain_update).finalize().into()
    }

    /// Reads the files. It blocks.
    pub fn inspect(&self) -> Vec<Inspected> {
        match self {
            Files::JoinCredentials(path) => vec![Inspected {
                setting: CREDENTIALS_FILE,
                path: path.clone(),
                valid: None,
                flaw: read_credentials(path).err(),
                doubt: None,
            }],
            Files::Api(path) => vec![own("api.tls.certificate", path, None).0],
            Files::Routes(RouteTls { certificate, key, ca }, host) => {
                let (mut own, chain) = own("stream.cluster.tls.certificate", certificate, Some(key));
                let (ca, roots) = authorities("stream.cluster.tls.ca", ca, chain.last());
                // A verifier needs nothing after the first certificate that one of its CAs has signed.
                let unsigned = chain.iter().take_while(|one| !roots.iter().any(|ca| may_sign(ca, Some(one)))).count();
                own.valid = chain.iter().take(unsigned + 1).filter_map(validity).min_by_key(|(_, until)| *until);
                if own.flaw.is_none() && ca.flaw.is_none() {
                    match handshake::test(&chain, key, &roots, host.as_deref()) {
                        Ok(()) => {}
                        Err(Failure::Refused(why)) => own.flaw = Some(why),
                        Err(Failure::Unverified(why)) => {
                            own.doubt =
                                Some(format!("other nodes may refuse it, because a test handshake has failed: {why}"))
                        }
                    }
                }
                vec![own, ca]
            }
            Files::External(Tls { ca, client }) => {
                let own = client.iter().map(|pair| own("stream.tls.certificate", &pair.certificate, Some(&pair.key)).0);
                own.chain(ca.iter().map(|ca| authorities("stream.tls.ca", ca, None).0)).collect()
            }
        }
    }
}

/// One on each line, beside empty lines and comments. It blocks.
pub fn read_credentials(path: &Path) -> Result<Vec<JoinCredential>, String> {
    let text = engine::input::text(path, 1 << 20).map_err(|error| error.to_string())?;
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let read = |(number, line): (usize, &str)| {
        line.parse::<JoinCredential>().map_err(|error| format!("line {number}: {}", error.rule))
    };
    (1..).zip(lines).filter(|(_, line)| !line.is_empty()).map(read).collect()
}

fn read(setting: &'static str, path: &Path) -> (Inspected, Chain) {
    let text = engine::input::pem(path).map_err(|error| error.to_string());
    let chain = text.and_then(|text| match CertificateDer::pem_slice_iter(&text).collect::<Result<Chain, _>>() {
        Ok(chain) if chain.is_empty() => Err("it has no certificate in PEM format".to_owned()),
        chain => chain.map_err(|_| "its PEM text is damaged or incomplete".to_owned()),
    });
    (
        Inspected { setting, path: path.to_owned(), valid: None, flaw: chain.as_ref().err().cloned(), doubt: None },
        chain.unwrap_or_default(),
    )
}

fn own(setting: &'static str, path: &Path, key: Option<&PathBuf>) -> (Inspected, Chain) {
    let (mut file, chain) = read(setting, path);
    file.valid = chain.first().and_then(validity);
    file.flaw = file.flaw.or_else(|| key_flaw(&chain, key?));
    (file, chain)
}

/// A file of CAs lasts as long as the last one that may have signed `signed`.
fn authorities(setting: &'static str, path: &Path, signed: Option<&CertificateDer<'_>>) -> (Inspected, Chain) {
    let (mut file, all) = read(setting, path);
    file.valid = all.iter().filter(|ca| may_sign(ca, signed)).filter_map(validity).max_by_key(|(_, until)| *until);
    (file, all)
}

/// Whether each certificate of a file is no CA, and is signed by another. It blocks.
pub fn has_only_leaves(path: &Path) -> bool {
    let is_leaf = |one: X509Certificate<'_>| !one.is_ca() && one.issuer().as_raw() != one.subject().as_raw();
    read("", path).1.iter().all(|one| parse(one).is_some_and(is_leaf))
}

fn may_sign(ca: &CertificateDer<'_>, signed: Option<&CertificateDer<'_>>) -> bool {
    signed.and_then(parse).zip(parse(ca)).is_none_or(|(signed, ca)| signed.issuer().as_raw() == ca.subject().as_raw())
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

pub(super) fn validity(der: &CertificateDer<'_>) -> Option<(Timestamp, Timestamp)> {
    let valid = parse(der)?.validity().clone();
    Some(
        [valid.not_before, valid.not_after]
            .map(|at| Timestamp::from_second(at.timestamp()).unwrap_or(Timestamp::MAX))
            .into(),
    )
}

fn key_flaw(chain: &Chain, path: &Path) -> Option<String> {
    let why = match engine::input::pem(path).map(|text| PrivateKeyDer::from_pem_slice(&text)) {
        Err(error) => error.to_string(),
        // The parser's text can quote a line of the key.
        Ok(Err(_)) => "it has no unencrypted key in PEM format".to_owned(),
        Ok(Ok(key)) => match CertifiedKey::from_der(chain.clone(), key, &engine::broker::crypto_provider()) {
            Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
                "it belongs to another certificate".to_owned()
            }
            Ok(_) | Err(_) => return None,
        },
    };
    Some(format!("its key {}: {why}", path.display()))
}

#[cfg(test)]
mod tests {
    use kit::Authority;

    use super::*;

    #[test]
    fn each_cause_that_fails_a_route_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let [ca, other] = ["ca", "other"].map(|name| Authority::new(dir.path(), name));
        let ((certificate, key), (_, other_key)) = (ca.issue("n1"), ca.issue("n2"));
        let (mut params, pair) = (
            rcgen::CertificateParams::default(),
            rcgen::KeyPair::from_pem(&std::fs::read_to_string(&key).unwrap()).unwrap(),
        );
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ServerAuth];
        let for_servers = dir.path().join("server.pem");
        std::fs::write(&for_servers, params.self_signed(&pair).unwrap().pem()).unwrap();
        for (files, host, cause) in [
            ([&certificate, &key, &ca.file], Some("127.0.0.1"), ""),
            ([&certificate, &key, &ca.file], None, ""),
            ([&certificate, &key, &ca.file], Some("127.0.0.2"), "does not name 127.0.0.2"),
            ([&certificate, &key, &other.file], None, "no CA"),
            ([&certificate, &other_key, &ca.file], None, "another certificate"),
            ([&certificate, &certificate, &ca.file], None, "no unencrypted key"),
            ([&certificate, &key, &key], None, "no certificate"),
            ([&for_servers, &key, &for_servers], None, "servers and clients"),
        ] {
            let [certificate, key, ca] = files.map(PathBuf::clone);
            let found = Files::Routes(RouteTls { certificate, key, ca }, host.map(str::to_owned)).inspect();
            let told = String::from_iter(
                found.iter().filter_map(|one| Some(one.trouble("2030-01-01T00:00:00Z".parse().unwrap())?.1)),
            );
            assert!(told.contains(cause) && told.is_empty() == cause.is_empty(), "{cause}: {told}");
        }
    }

    #[test]
    fn certificate_expires_soon_in_its_last_quarter_or_three_weeks() {
        let day = |day: i64| Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24 * day);
        let (soon, invalid) = (Some(Kind::CertificateExpiring), Some(Kind::CertificateInvalid));
        for (until, now, kind) in
            [(8, -1, &invalid), (8, 6, &None), (8, 7, &soon), (8, 9, &invalid), (700, 679, &None), (700, 680, &soon)]
        {
            let one = Inspected {
                setting: "",
                path: PathBuf::new(),
                valid: Some((day(0), day(until))),
                flaw: None,
                doubt: None,
            };
            assert_eq!(&one.trouble(day(now)).map(|(kind, _)| kind), kind, "{now} of {until}");
        }
    }
}
