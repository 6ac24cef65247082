//! Reads a node's certificate files, and says which cannot work or expire soon.
//!
//! Uses `rustls` and `x509-parser`. Tests: in this file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use coordproto::fault::Kind;
use engine::broker::{RouteTls, Tls};
use jiff::{SignedDuration, Timestamp};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, InconsistentKeys, RootCertStore};
use x509_parser::certificate::X509Certificate;

/// A certificate expires soon in the last quarter of its life, and for this long at most. ACME clients renew earlier.
const SOON_MAX: SignedDuration = SignedDuration::from_hours(21 * 24);

type Chain = Vec<CertificateDer<'static>>;

/// The files of one use.
#[derive(Clone, Debug)]
pub(crate) enum Files {
    /// The chain of the API, which checks its key itself.
    Api(PathBuf),
    /// Those of the node's broker, and the host at which the others dial a member.
    Routes(RouteTls, Option<String>),
    External(Tls),
}

/// What a file had when it was read.
#[derive(Clone, Debug)]
pub(crate) struct Inspected {
    /// The key of the node file that names it.
    pub(crate) setting: &'static str,
    path: PathBuf,
    /// From when until when. `None` if that cannot be read.
    pub(super) valid: Option<(Timestamp, Timestamp)>,
    /// Why it cannot work at any time.
    pub(super) flaw: Option<String>,
}

impl Inspected {
    /// Its fault at this time, with the cause.
    pub(crate) fn trouble(&self, now: Timestamp) -> Option<(Kind, String)> {
        let (kind, why) = match (&self.flaw, self.valid) {
            (Some(flaw), _) => (Kind::CertificateInvalid, flaw.clone()),
            (_, Some((_, until))) if now > until => (Kind::CertificateInvalid, format!("it expired at {until}")),
            (_, Some((from, _))) if now < from => (Kind::CertificateInvalid, format!("it is not valid before {from}")),
            (_, Some((from, until))) if now.duration_until(until) < SOON_MAX.min(from.duration_until(until) / 4) => {
                (Kind::CertificateExpiring, format!("it expires at {until}"))
            }
            _ => return None,
        };
        Some((kind, format!("the certificate {}: {why}", self.path.display())))
    }
}

impl Files {
    /// Whether this machine has all of them.
    pub(crate) fn exist(&self) -> bool {
        let opens = |path: &PathBuf| std::fs::File::open(path).is_ok_and(|_| path.is_file());
        match self {
            Files::Api(chain) => opens(chain),
            Files::Routes(RouteTls { certificate, key, ca }, _) => [certificate, key, ca].into_iter().all(opens),
            Files::External(Tls { ca, client }) => {
                client.iter().flat_map(|pair| [&pair.certificate, &pair.key]).chain(ca).all(opens)
            }
        }
    }

    /// Reads the files. It blocks.
    pub(crate) fn inspect(&self) -> Vec<Inspected> {
        match self {
            Files::Api(path) => vec![own("api.tls.certificate", path, None).0],
            Files::Routes(RouteTls { certificate, key, ca }, host) => {
                let (mut own, chain) = own("stream.cluster.tls.certificate", certificate, Some(key));
                let (ca, roots) = authorities("stream.cluster.tls.ca", ca, chain.last());
                // A verifier needs nothing after the first certificate that one of its CAs has signed.
                let unsigned = chain.iter().take_while(|one| !roots.iter().any(|ca| may_sign(ca, Some(one)))).count();
                own.valid = chain.iter().take(unsigned + 1).filter_map(validity).min_by_key(|(_, until)| *until);
                own.flaw = own.flaw.or_else(|| route_flaw(&chain, roots, host.as_deref()));
                vec![own, ca]
            }
            Files::External(Tls { ca, client }) => {
                let own = client.iter().map(|pair| own("stream.tls.certificate", &pair.certificate, Some(&pair.key)).0);
                own.chain(ca.iter().map(|ca| authorities("stream.tls.ca", ca, None).0)).collect()
            }
        }
    }
}

fn read(setting: &'static str, path: &Path) -> (Inspected, Chain) {
    let text = engine::input::pem(path).map_err(|error| error.to_string());
    let chain = text.and_then(|text| match CertificateDer::pem_slice_iter(&text).collect::<Result<Chain, _>>() {
        Ok(chain) if chain.is_empty() => Err("it has no certificate in PEM format".to_owned()),
        chain => chain.map_err(|_| "its PEM text is damaged or incomplete".to_owned()),
    });
    (
        Inspected { setting, path: path.to_owned(), valid: None, flaw: chain.as_ref().err().cloned() },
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

fn may_sign(ca: &CertificateDer<'_>, signed: Option<&CertificateDer<'_>>) -> bool {
    signed.and_then(parse).zip(parse(ca)).is_none_or(|(signed, ca)| signed.issuer().as_raw() == ca.subject().as_raw())
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

fn validity(der: &CertificateDer<'_>) -> Option<(Timestamp, Timestamp)> {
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
        Ok(Ok(key)) => match CertifiedKey::from_der(chain.clone(), key, &rustls::crypto::ring::default_provider()) {
            Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => {
                "it belongs to another certificate".to_owned()
            }
            Ok(_) | Err(_) => return None,
        },
    };
    Some(format!("its key {}: {why}", path.display()))
}

/// What the other brokers would refuse. They accept more forms than `rustls`, so only certain causes count.
fn route_flaw(chain: &Chain, cas: Chain, host: Option<&str>) -> Option<String> {
    let (leaf, rest) = chain.split_first()?;
    if let Ok(Some(usage)) = parse(leaf)?.extended_key_usage()
        && !(usage.value.any || usage.value.server_auth && usage.value.client_auth)
    {
        return Some(
            "a broker's certificate must be valid for servers and clients (serverAuth, clientAuth)".to_owned(),
        );
    }
    let (is_listed, mut roots) = (cas.contains(leaf), RootCertStore::empty());
    roots.add_parsable_certificates(cas);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider).build().ok()?;
    let at = UnixTime::since_unix_epoch(Duration::from_secs(validity(leaf)?.0.as_second().unsigned_abs()));
    let name = ServerName::try_from(host.unwrap_or("localhost")).ok()?;
    let Err(Error::InvalidCertificate(error)) = verifier.verify_server_cert(leaf, rest, &name, &[], at) else {
        return None;
    };
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature if !is_listed => {
            Some("no CA of stream.cluster.tls.ca has signed it".to_owned())
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            Some(format!("it does not name {}, where the other brokers dial this one", host?))
        }
        _ => None,
    }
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
            let one = Inspected { setting: "", path: PathBuf::new(), valid: Some((day(0), day(until))), flaw: None };
            assert_eq!(&one.trouble(day(now)).map(|(kind, _)| kind), kind, "{now} of {until}");
        }
    }
}
