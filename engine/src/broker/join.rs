//! The join credential, with which a client logs in at the members of an embedded cluster and checks their identity.
//!
//! Uses `access`. Tests: in this file, and `engine/node/tests/node/client_nodes.rs`.

use std::io;
use std::path::Path;
use std::str::FromStr;

use async_nats::rustls::RootCertStore;
use async_nats::rustls::pki_types::CertificateDer;
use async_nats::rustls::pki_types::pem::PemObject;
use base64_simd::URL_SAFE_NO_PAD;
use coordproto::answer::BadArgument;

use super::{Access, Secret, Tls};
use crate::input;

/// The first part of a credential. Its id, its secret and the CAs follow, each after a dot.
const PREFIX: &str = "crewlet-join-1";

/// One line of text that admits any number of clients. It has a random secret, and the certificates of the members' CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JoinCredential {
    secret: Secret,
    cas: Vec<CertificateDer<'static>>,
}

impl JoinCredential {
    /// A new credential for the members whose certificates a CA in this PEM file has signed. It blocks.
    ///
    /// # Errors
    /// The file cannot be read or has no certificate, or the system has no random numbers.
    pub fn generate(ca: &Path) -> io::Result<JoinCredential> {
        match CertificateDer::pem_slice_iter(&input::pem(ca)?).collect::<Result<Vec<_>, _>>() {
            Ok(cas) if !roots(&cas).is_empty() => Ok(JoinCredential { secret: Secret::random()?, cas }),
            Ok(_) | Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "it has no certificate in PEM format")),
        }
    }

    /// Names the credential in logs. It is also the checksum of its text.
    pub fn id(&self) -> String {
        self.body().derive("join id").expose()[..8].to_owned()
    }

    /// The text that [`str::parse`] reads.
    pub fn text(&self) -> Secret {
        Secret::new(format!("{PREFIX}.{}.{}", self.id(), self.body().expose()))
    }

    fn body(&self) -> Secret {
        let cas = String::from_iter(self.cas.iter().map(|ca| format!(".{}", URL_SAFE_NO_PAD.encode_to_string(ca))));
        Secret::new(format!("{}{cas}", self.secret.expose()))
    }

    /// The user and the password. A broker's file has them, so they must not reveal the secret, which also opens keys.
    pub(super) fn login(&self) -> (String, Secret) {
        (format!("join-{}", self.id()), self.secret.derive("join login"))
    }
}

impl FromStr for JoinCredential {
    type Err = BadArgument;

    fn from_str(text: &str) -> Result<JoinCredential, BadArgument> {
        let bad = |rule: &str| BadArgument::new("join credential", "***", rule);
        let damaged = || bad("this join credential is cut off or changed; copy its whole line again");
        let lines = coordproto::input::trimmed(text).lines().filter_map(|line| line.split('#').next());
        let mut lines = lines.map(str::trim).filter(|line| !line.is_empty());
        let line = lines.next().unwrap_or_default();
        if lines.next().is_some() {
            return Err(bad("a join credential is one line"));
        }
        match Vec::from_iter(line.split('.'))[..] {
            [PREFIX, id, secret, ref cas @ ..] => {
                let cas = cas.iter().map(|ca| URL_SAFE_NO_PAD.decode_to_vec(ca).map(Into::into).map_err(|_| damaged()));
                let read = JoinCredential { secret: Secret::new(secret), cas: cas.collect::<Result<_, _>>()? };
                if read.id() == id { Ok(read) } else { Err(damaged()) }
            }
            [PREFIX, ..] => Err(damaged()),
            _ => Err(bad(&format!("a join credential begins with {PREFIX}"))),
        }
    }
}

pub(super) fn roots(cas: &[CertificateDer<'static>]) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(cas.iter().cloned());
    roots
}

impl Access {
    /// Access to the members of an embedded cluster that listen for clients. `members` has one or more `host[:port]`,
    /// separated by commas. The default port is 4222. The connection learns the other members, and moves to one of them when
    /// its own fails. It creates none of the fleet's buckets.
    ///
    /// ```no_run
    /// # async fn joined(credential: &str) -> Result<(), engine::Error> {
    /// let access = engine::broker::Access::join("10.0.0.1,10.0.0.2,10.0.0.3", &credential.parse()?)?;
    /// let coordination = engine::connect_to(access).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// An invalid address.
    pub fn join(members: &str, credential: &JoinCredential) -> Result<Access, BadArgument> {
        // The text is not quoted, because it may be the credential in the wrong place.
        let bad = || {
            BadArgument::new(
                "members",
                "***",
                "each is HOST or HOST:PORT, without a scheme, with a port up to 65535; commas stand only between them",
            )
        };
        if members.contains(['/', '@']) || members.contains(PREFIX) {
            return Err(bad());
        }
        // In this form, an address equals the one that its member advertises.
        let url = |member: &str| {
            // An IPv6 address has colons of its own, in brackets.
            let has_port = member.contains(':') && !member.ends_with(']');
            if has_port { format!("nats://{member}") } else { format!("nats://{member}:4222") }
        };
        let urls = Vec::from_iter(members.split(',').map(str::trim).map(url));
        let (user, password) = credential.login();
        let mut access = Access::external(&urls.join(","), None, Tls::default()).map_err(|_| bad())?;
        access.account.trust = Some(super::trust::CertificateTrust::Members(credential.cas.clone()));
        access.with_password(&user, password)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_reads_back_and_no_part_of_it_does() {
        let dir = tempfile::tempdir().unwrap();
        let credential = JoinCredential::generate(&kit::Authority::new(dir.path(), "ca").file).unwrap();
        let text = credential.text().expose().to_owned();
        let secret = credential.secret.expose();
        assert_eq!(format!("\u{feff}# pool\n{text} # new\r\n").parse(), Ok(credential.clone()));
        for end in 0..text.len() {
            assert!(!text[..end].parse::<JoinCredential>().unwrap_err().to_string().contains(secret));
        }
        for members in ["", "a,,b", "https://a", "a:port", &text] {
            assert!(!Access::join(members, &credential).unwrap_err().to_string().contains(secret));
        }
        assert!(!Access::join("a, [::1]:7", &credential).unwrap().exposed().contains(secret));
    }
}
