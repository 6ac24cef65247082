//! Checks the PEM files of the NATS client and server, which read the files themselves.
//!
//! Uses [`crate::input`]. Tests: `engine/node/tests/node/external/logins.rs`, `engine/node/tests/node/saved/nodes.rs`.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use async_nats::ConnectOptions;
use async_nats::rustls::pki_types::pem::{self, PemObject};
use async_nats::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::access::{AccessError, ClientCertificate, Tls, failed};
use super::config::RouteTls;
use super::kept::keep;
use super::{BrokerError, directory};
use crate::input;

/// Adds the files of `tls` to a client's options. It blocks.
///
/// It checks them now: the library opens them later, and its error does not name the file, and can quote a key.
pub(super) fn for_client(mut options: ConnectOptions, tls: &Tls) -> Result<ConnectOptions, AccessError> {
    if let Some(ca) = &tls.ca {
        check::<CertificateDer<'static>>("authority file", ca, "certificate")?;
        // Servers announce each other by IP address. Only a CA that the user has named may vouch for one.
        options = options.add_root_certificates(ca.clone()).verify_discovered_servers_by_ip();
    }
    if let Some(ClientCertificate { certificate, key }) = &tls.client {
        check::<CertificateDer<'static>>("client certificate", certificate, "certificate")?;
        check::<PrivateKeyDer<'static>>("client key", key, "unencrypted key")?;
        options = options.add_client_certificate(certificate.clone(), key.clone());
    }
    Ok(options.require_tls(true))
}

/// Checks the files of the routes. With `uses_copies`, it replaces each by a copy in the server's private directory.
pub fn for_server(
    RouteTls { certificate, key, ca }: &mut RouteTls,
    home: &Path,
    uses_copies: bool,
) -> Result<(), BrokerError> {
    let files: [(_, _, &mut PathBuf); 3] = [
        ("route certificate", "route-certificate.pem", certificate),
        ("route key", "route-key.pem", key),
        ("route authority file", "route-ca.pem", ca),
    ];
    for (what, name, path) in files {
        let text = input::pem(&*path).map_err(failed(what, path))?;
        let copy = home.join(name);
        if uses_copies {
            keep(home, &copy, &String::from_utf8_lossy(&text))?;
            *path = copy;
        } else if *path != copy && copy.exists() {
            std::fs::remove_file(&copy).map_err(directory::failed("remove", &copy))?;
        }
    }
    Ok(())
}

/// Checks that a file has a section of one kind. The error never quotes the file.
fn check<T: PemObject>(what: &'static str, path: &Path, item: &str) -> Result<(), AccessError> {
    let text = input::pem(path).map_err(failed(what, path))?;
    let why = match T::pem_slice_iter(&text).collect::<Result<Vec<_>, pem::Error>>() {
        Ok(found) if !found.is_empty() => return Ok(()),
        Ok(_) => format!("it has no {item} in PEM format"),
        Err(_) => "its PEM text is damaged, incomplete or encrypted".to_owned(),
    };
    Err(failed(what, path)(io::Error::new(ErrorKind::InvalidData, why)))
}
