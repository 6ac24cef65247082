//! Tests a broker's certificate by a mutual TLS handshake with itself, in memory.
//!
//! The brokers accept more forms than `rustls`, so some failures prove nothing. Tests: in `files`, and
//! `engine/node/tests/node/unattended/certificates.rs`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, Connection, Error, RootCertStore, ServerConfig, ServerConnection,
};

use super::files::{parse, validity};

pub(super) enum Failure {
    /// The other brokers would refuse it.
    Refused(String),
    Unverified(String),
}

/// `host` is where the others dial a member. The certificate's dates are judged elsewhere. It blocks.
pub(super) fn test(
    chain: &[CertificateDer<'static>],
    key: &Path,
    cas: &[CertificateDer<'static>],
    host: Option<&str>,
) -> Result<(), Failure> {
    let refused = |why: &str| Err(Failure::Refused(why.to_owned()));
    let Some(leaf) = chain.first().and_then(parse) else { return refused("it is not an X.509 certificate") };
    if let Ok(Some(usage)) = leaf.extended_key_usage()
        && !(usage.value.any || usage.value.server_auth && usage.value.client_auth)
    {
        return refused("a broker's certificate must be valid for servers and clients (serverAuth, clientAuth)");
    }
    let name = ServerName::try_from(host.unwrap_or("localhost").to_owned())
        .map_err(|error| Failure::Unverified(error.to_string()))?;
    let lacks_name = matches!(leaf.subject_alternative_name(), Ok(None))
        || ParsedCertificate::try_from(&chain[0])
            .is_ok_and(|leaf| rustls::client::verify_server_name(&leaf, &name).is_err());
    if let Some(host) = host.filter(|_| lacks_name) {
        return refused(&format!("it does not name {host} in subjectAltName, where the other brokers dial this one"));
    }
    let Err(error) = connect(chain, key, cas, name) else { return Ok(()) };
    match error.downcast_ref() {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature))
            if !cas.contains(&chain[0]) =>
        {
            refused("no CA of stream.cluster.tls.ca has signed it")
        }
        // The name is checked after the chain, and that of a node that is no member is not known.
        Some(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })) if host.is_none() => Ok(()),
        _ => Err(Failure::Unverified(error.to_string())),
    }
}

#[derive(Debug)]
struct FixedTime(Option<UnixTime>);

impl TimeProvider for FixedTime {
    fn current_time(&self) -> Option<UnixTime> {
        self.0
    }
}

fn connect(
    chain: &[CertificateDer<'static>],
    key: &Path,
    cas: &[CertificateDer<'static>],
    name: ServerName<'static>,
) -> Result<(), Box<dyn std::error::Error>> {
    // The parser's text can quote a line of the key.
    let key = PrivateKeyDer::from_pem_slice(&engine::input::pem(key)?).map_err(|_| "its key has changed")?;
    let provider = Arc::new(engine::broker::crypto_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas.iter().cloned());
    let from =
        chain.iter().filter_map(validity).map(|(from, _)| Duration::from_secs(from.as_second().unsigned_abs())).max();
    let time = Arc::new(FixedTime(from.map(UnixTime::since_unix_epoch)));
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone().into(), provider.clone()).build()?;
    let server =
        ServerConfig::builder_with_details(provider.clone(), time.clone()).with_safe_default_protocol_versions()?;
    let server = server.with_client_cert_verifier(verifier).with_single_cert(chain.to_vec(), key.clone_key())?;
    let client = ClientConfig::builder_with_details(provider, time).with_safe_default_protocol_versions()?;
    let client = client.with_root_certificates(roots).with_client_auth_cert(chain.to_vec(), key)?;
    let mut sender = Connection::from(ClientConnection::new(client.into(), name)?);
    let mut receiver = Connection::from(ServerConnection::new(server.into())?);
    while sender.wants_write() {
        let mut flight = std::collections::VecDeque::new();
        while sender.write_tls(&mut flight)? > 0 {}
        while !flight.is_empty() {
            receiver.read_tls(&mut flight)?;
            receiver.process_new_packets()?;
        }
        std::mem::swap(&mut sender, &mut receiver);
    }
    if sender.is_handshaking() || receiver.is_handshaking() { Err("it does not end".into()) } else { Ok(()) }
}
