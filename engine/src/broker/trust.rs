//! How a client checks the certificate of a member that listens for clients.
//!
//! Uses `rustls`. Tests: `engine/node/tests/node/client_nodes.rs`.

use std::sync::Arc;

use async_nats::ConnectOptions;
use async_nats::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use async_nats::rustls::crypto::CryptoProvider;
use async_nats::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use async_nats::rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};

/// The cryptography of all TLS connections.
#[expect(
    deprecated,
    reason = "beside a second provider, rustls has no default, and panics in programs that rely on one"
)]
pub fn crypto_provider() -> CryptoProvider {
    async_nats::rustls::crypto::ring::default_provider()
}

/// Which certificate a client accepts from a server of an embedded cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateTrust {
    /// A certificate that one of these CAs has signed for the dialled host.
    Members(Vec<CertificateDer<'static>>),
    /// Any certificate. The server is this node's child on loopback, which is trusted as it is without TLS. The node must reach it
    /// with an expired certificate too, to make it load the next one.
    OwnServer,
}

impl CertificateTrust {
    pub(super) fn apply(&self, options: ConnectOptions) -> ConnectOptions {
        let builder = ClientConfig::builder_with_provider(crypto_provider().into());
        let builder = builder.with_safe_default_protocol_versions().expect("ring supports the default versions");
        let (options, builder) = match self {
            CertificateTrust::Members(cas) => {
                (options.verify_discovered_servers_by_ip(), builder.with_root_certificates(super::join::roots(cas)))
            }
            CertificateTrust::OwnServer => (
                options.ignore_discovered_servers(),
                builder.dangerous().with_custom_certificate_verifier(Arc::new(AnyCertificate)),
            ),
        };
        options.tls_client_config(builder.with_no_client_auth()).require_tls(true)
    }
}

/// Checks that the system's CA certificates can be read. It blocks.
///
/// The client library reads them for each connection with a [`CertificateTrust`] too, and fails on any error there.
pub fn check_system_cas() -> std::io::Result<()> {
    let Some(error) = rustls_native_certs::load_native_certs().errors.pop() else { return Ok(()) };
    Err(std::io::Error::other(format!("{error}. Make the file readable, or name a readable one in SSL_CERT_FILE")))
}

#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let usual = crypto_provider().signature_verification_algorithms.supported_schemes();
        [usual, vec![SignatureScheme::ECDSA_NISTP521_SHA512]].concat()
    }
}
