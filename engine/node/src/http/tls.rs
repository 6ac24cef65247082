//! The API's certificate for HTTPS, which a running node can read again.
//!
//! Uses `rustls`. Tests: `engine/node/tests/node/access/https.rs`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

/// A certificate chain and its key. Clones share them.
#[derive(Clone)]
pub(crate) struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    current: Arc<Mutex<Arc<ServerConfig>>>,
}

/// A pair of files cannot be used. The text never quotes a file's content.
#[derive(Debug, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub(crate) struct BadPair {
    /// The key of the node file that names the file.
    pub(crate) setting: &'static str,
    path: PathBuf,
    why: String,
}

impl BadPair {
    /// Whether this process cannot open the file at all.
    pub(crate) fn is_missing(&self) -> bool {
        std::fs::File::open(&self.path).is_err()
    }
}

impl Certificate {
    /// Reads both PEM files.
    pub(crate) fn read(chain: PathBuf, key: PathBuf) -> Result<Certificate, BadPair> {
        let current = Arc::new(Mutex::new(configure(&chain, &key)?));
        Ok(Certificate { chain, key, current })
    }

    /// Reads both files again, for new connections. A bad pair leaves the old one in use. It blocks.
    pub(crate) fn reload(&self) -> Result<(), BadPair> {
        *self.current.lock() = configure(&self.chain, &self.key)?;
        Ok(())
    }

    pub(super) fn acceptor(&self) -> TlsAcceptor {
        self.current.lock().clone().into()
    }
}

fn configure(chain_file: &Path, key_file: &Path) -> Result<Arc<ServerConfig>, BadPair> {
    let bad_chain = |why| BadPair { setting: "api.tls.certificate", path: chain_file.to_owned(), why };
    let bad_key = |why| BadPair { setting: "api.tls.key", path: key_file.to_owned(), why };
    let chain =
        pem_text(chain_file).and_then(|text| CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>());
    let chain = chain.and_then(|chain| if chain.is_empty() { Err(pem::Error::NoItemsFound) } else { Ok(chain) });
    let chain = chain.map_err(|error| bad_chain(unreadable(error, "certificate")))?;
    let key = pem_text(key_file).and_then(|text| PrivateKeyDer::from_pem_slice(&text));
    let key = key.map_err(|error| bad_key(unreadable(error, "unencrypted key")))?;
    let builder = ServerConfig::builder_with_provider(Arc::new(engine::broker::crypto_provider()));
    let builder = builder.with_safe_default_protocol_versions().expect("ring supports the default versions");
    let mut config = builder.with_no_client_auth().with_single_cert(chain, key).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            bad_key(format!("it is not the key of the first certificate in {}", chain_file.display()))
        }
        rustls::Error::InvalidCertificate(why) => bad_chain(format!("its first certificate is invalid: {why}")),
        rustls::Error::General(_) => {
            bad_key("it is not a key of these kinds: RSA of 2048 to 4096 bits, P-256, P-384, Ed25519".to_owned())
        }
        error => bad_key(error.to_string()),
    })?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(Arc::new(config))
}

fn pem_text(file: &Path) -> Result<Vec<u8>, pem::Error> {
    engine::input::pem(file).map_err(pem::Error::Io)
}

fn unreadable(error: pem::Error, what: &str) -> String {
    match error {
        pem::Error::Io(error) => error.to_string(),
        pem::Error::NoItemsFound => format!("it has no {what} in PEM format"),
        // The parser's text can quote a line of the key.
        _ => "its PEM text is damaged, incomplete or encrypted".to_owned(),
    }
}
