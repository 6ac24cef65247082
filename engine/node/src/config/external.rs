//! The node file's keys for an external NATS: addresses, login, TLS, domain, and the names and sizes of the buckets.
//!
//! Uses [`engine::broker::Access`]. Tests: `engine/node/tests/node/external.rs`.

use std::fs::File;
use std::path::PathBuf;

use coordproto::answer::BadArgument;
use crewlet_cluster::certificates::Files;
use engine::broker::{Access, ClientCertificate, Secret, Tls};
use nodeproto::company::Template;
use nodeproto::node_file::{NatsAuth, NatsTls, Stream, StreamKind};

use super::{Broker, Resolver};

impl Resolver<'_> {
    /// Refuses the keys of an external NATS beside another broker, where they would do nothing.
    pub(super) fn only_for_external(&mut self, stream: &Stream) {
        for (key, is_written) in [
            ("stream.auth", stream.auth.is_some()),
            ("stream.tls", stream.tls.is_some()),
            ("stream.domain", stream.domain.is_some()),
            ("stream.prefix", stream.prefix.is_some()),
            ("stream.bucket_mib", stream.bucket_mib.is_some()),
        ] {
            if is_written && stream.kind != StreamKind::Nats {
                self.refuse(key, "only for stream.type nats");
            }
        }
    }

    pub(super) fn external(&mut self, stream: &Stream) -> Broker {
        let keys = (0..).map(|index| format!("stream.urls[{index}]"));
        let urls: Vec<_> = keys.zip(&stream.urls).map(|(key, url)| self.secret(&key, Some(url), None)).collect();
        let login = stream.auth.clone().unwrap_or_default();
        let credentials = self.readable("stream.auth.credentials_file", login.credentials_file.as_deref());
        let (tls, handshake_first) = stream.tls.as_ref().map(|files| self.nats_tls(files)).unwrap_or_default();
        let mut access = match Access::external(&urls.join(","), credentials, tls) {
            Ok(access) if handshake_first => access.with_tls_first(),
            Ok(access) => access,
            Err(error) => {
                self.refuse("stream.urls", error.to_string());
                return Broker::None;
            }
        };
        self.log_in(&mut access, &login);
        if let Some(domain) = &stream.domain {
            self.change(&mut access, "stream.domain", |access| access.with_domain(domain));
        }
        if let Some(prefix) = &stream.prefix {
            self.change(&mut access, "stream.prefix", |access| access.with_prefix(prefix));
        }
        for (name, mib) in stream.bucket_mib.iter().flatten() {
            let key = format!("stream.bucket_mib.{name}");
            let slot = (name != "default").then_some(name.as_str());
            self.change(&mut access, &key, |access| access.with_bucket_bytes(slot, mib << 20));
        }
        Broker::External(access)
    }

    fn log_in(&mut self, access: &mut Access, login: &NatsAuth) {
        let has_password = login.password.is_some() || login.password_file.is_some();
        match (&login.user, self.login_secret("password", login.password.as_ref(), login.password_file.as_deref())) {
            (Some(user), Some(password)) => {
                self.change(access, "stream.auth.user", |access| access.with_password(user, password));
            }
            (Some(_), None) if !has_password => {
                self.refuse("stream.auth.password", "missing; give password or password_file");
            }
            (None, Some(_)) => self.refuse("stream.auth.user", "missing; a password needs a user"),
            (_, None) => {}
        }
        if let Some(token) = self.login_secret("token", login.token.as_ref(), login.token_file.as_deref()) {
            self.change(access, "stream.auth.token", |access| access.with_token(token));
        }
        if let Some(seed) = self.login_secret("nkey_seed", login.nkey_seed.as_ref(), login.nkey_seed_file.as_deref()) {
            self.change(access, "stream.auth.nkey_seed", |access| access.with_nkey(seed));
        }
    }

    /// A secret of `stream.auth`. `None` if it is absent, or given twice.
    fn login_secret(&mut self, name: &str, text: Option<&Template>, file: Option<&str>) -> Option<Secret> {
        self.optional_secret(&format!("stream.auth.{name}"), text, file).map(Secret::new)
    }

    /// The files, and whether TLS starts before the server's greeting.
    fn nats_tls(&mut self, files: &NatsTls) -> (Tls, bool) {
        let handshake_first = files.handshake_first;
        if files.ca.is_none() && files.certificate.is_none() && files.key.is_none() && !handshake_first {
            self.refuse(
                "stream.tls",
                "give ca or certificate; for the system's authorities, use tls:// in stream.urls",
            );
        }
        let ca = self.pem_file("stream.tls.ca", files.ca.as_deref());
        let certificate = self.pem_file("stream.tls.certificate", files.certificate.as_deref());
        let key = self.pem_file("stream.tls.key", files.key.as_deref());
        if certificate.is_some() != key.is_some() {
            let missing = if key.is_none() { "stream.tls.key" } else { "stream.tls.certificate" };
            self.refuse(missing, "missing; mutual TLS needs a certificate and its key");
        }
        let client = certificate.zip(key).map(|(certificate, key)| ClientCertificate { certificate, key });
        let tls = Tls { ca, client };
        self.certificates.push(Files::External(tls.clone()));
        (tls, handshake_first)
    }

    /// The path of a file that the connection reads later.
    fn readable(&mut self, key: &str, file: Option<&str>) -> Option<PathBuf> {
        let (file, path) = (file?, self.base.join(file?));
        if let Err(error) = File::open(&path) {
            self.lack(format!("{key} = {file:?}"), error.to_string());
        }
        Some(path)
    }

    /// The path of a PEM file that the connection reads later.
    fn pem_file(&mut self, key: &str, file: Option<&str>) -> Option<PathBuf> {
        let file = file?;
        let path = self.base.join(file);
        if let Err(error) = engine::input::pem(&path) {
            self.unreadable(format!("{key} = {file:?}"), &error);
        }
        Some(path)
    }

    fn change(&mut self, access: &mut Access, key: &str, with: impl FnOnce(Access) -> Result<Access, BadArgument>) {
        match with(access.clone()) {
            Ok(changed) => *access = changed,
            Err(error) => self.refuse(key, error.rule),
        }
    }
}
