//! A TLS handshake, to see which certificate a server presents.

use std::io;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub(crate) fn read(file: &Path) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(file).unwrap()
}

/// The certificate that a new connection gets. It must be valid under this CA.
pub(crate) async fn presented(address: &str, ca: &Path) -> io::Result<CertificateDer<'static>> {
    let (mut roots, stream) = (RootCertStore::empty(), TcpStream::connect(address).await?);
    roots.add(read(ca)).unwrap();
    let builder = ClientConfig::builder_with_provider(engine::broker::crypto_provider().into());
    let config =
        builder.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots).with_no_client_auth();
    let (env, connector) = (engine::env::Env::system(), TlsConnector::from(std::sync::Arc::new(config)));
    let handshake = connector.connect(stream.peer_addr()?.ip().into(), stream);
    let stream = env.within(env.now() + kit::SOON, handshake).await.unwrap()?;
    Ok(stream.get_ref().1.peer_certificates().unwrap()[0].clone())
}
