//! Gives PEM files with a byte order mark, or in UTF-16, to the NATS client and server, whose parsers would skip sections.
//!
//! Both read a plain file themselves, so they see a renewed one. Any other file is read once. Uses [`crate::input`].
//! Tests: `engine/node/tests/node/external/logins.rs`, `engine/node/tests/node/saved/nodes.rs`.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use async_nats::ConnectOptions;
use async_nats::rustls::pki_types::pem::{self, PemObject};
use async_nats::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use async_nats::rustls::{ClientConfig, RootCertStore};

use super::access::{AccessError, ClientCertificate, Tls, failed};
use super::config::RouteTls;
use super::kept::keep;
use super::{BrokerError, directory};
use crate::input;

/// Adds the files of `tls` to a client's options. It blocks.
///
/// It checks them now: the library opens them later, and its error does not name the file, and can quote a key.
pub(super) fn for_client(mut options: ConnectOptions, tls: &Tls) -> Result<ConnectOptions, AccessError> {
    let mut are_plain = true;
    let mut roots = None;
    let mut client = None;
    if let Some(ca) = &tls.ca {
        roots = Some((ca, items::<CertificateDer<'static>>("authority file", ca, "certificate", &mut are_plain)?));
        options = options.add_root_certificates(ca.clone());
    }
    if let Some(ClientCertificate { certificate, key }) = &tls.client {
        let chain = items::<CertificateDer<'static>>("client certificate", certificate, "certificate", &mut are_plain)?;
        let mut keys = items::<PrivateKeyDer<'static>>("client key", key, "unencrypted key", &mut are_plain)?;
        client = Some((key, chain, keys.swap_remove(0)));
        options = options.add_client_certificate(certificate.clone(), key.clone());
    }
    if are_plain {
        return Ok(options);
    }
    let mut store = RootCertStore::empty();
    if let Some((ca, roots)) = roots {
        let added = roots.into_iter().try_for_each(|root| store.add(root));
        added.map_err(io::Error::other).map_err(failed("authority file", ca))?;
    } else {
        store.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let builder = ClientConfig::builder().with_root_certificates(store);
    Ok(options.tls_client_config(match client {
        Some((path, chain, key)) => {
            builder.with_client_auth_cert(chain, key).map_err(io::Error::other).map_err(failed("client key", path))?
        }
        None => builder.with_no_client_auth(),
    }))
}

/// Replaces each file that the server cannot read, or `all` of them, by a copy in its private directory.
pub(super) fn for_server(
    RouteTls { certificate, key, ca }: &mut RouteTls,
    home: &Path,
    all: bool,
) -> Result<(), BrokerError> {
    let files: [(_, _, &mut PathBuf); 3] = [
        ("route certificate", "route-certificate.pem", certificate),
        ("route key", "route-key.pem", key),
        ("route authority file", "route-ca.pem", ca),
    ];
    for (what, name, path) in files {
        let (text, is_plain) = read(what, path)?;
        let copy = home.join(name);
        if all || !is_plain {
            keep(home, &copy, &String::from_utf8_lossy(&text))?;
            *path = copy;
        } else if *path != copy && copy.exists() {
            std::fs::remove_file(&copy).map_err(directory::failed("remove", &copy))?;
        }
    }
    Ok(())
}

/// The sections of one kind. There is at least one. The error never quotes the file.
fn items<T: PemObject>(
    what: &'static str,
    path: &Path,
    item: &str,
    are_plain: &mut bool,
) -> Result<Vec<T>, AccessError> {
    let (text, is_plain) = read(what, path)?;
    *are_plain &= is_plain;
    let why = match T::pem_slice_iter(&text).collect::<Result<Vec<_>, pem::Error>>() {
        Ok(found) if !found.is_empty() => return Ok(found),
        Ok(_) => format!("it has no {item} in PEM format"),
        Err(_) => "its PEM text is damaged, incomplete or encrypted".to_owned(),
    };
    Err(failed(what, path)(io::Error::new(ErrorKind::InvalidData, why)))
}

/// A file's text, and whether other parsers read the file alike.
fn read(what: &'static str, path: &Path) -> Result<(Vec<u8>, bool), AccessError> {
    let (text, is_plain) = input::pem_as_saved(path).map_err(failed(what, path))?;
    if !is_plain {
        let note = "the TLS files are read only at the start; save this one as UTF-8 without a byte order mark";
        tracing::warn!(setting = %format_args!("{what} {}", path.display()), note, "setting_warning");
    }
    Ok((text, is_plain))
}
