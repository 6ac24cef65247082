//! The settings of an [`Access`] beyond its URLs: a login, a JetStream domain, and the names and sizes of the buckets.
//!
//! Uses `access`. Tests: in this file, and `engine/node/tests/node/external.rs`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use coordproto::answer::BadArgument;
use coordproto::slot::SLOTS;

use super::access::{Access, Auth, Tls};
use super::secret::Secret;
use super::trust::CertificateTrust;

/// The prefix of the buckets, unless a setting changes it. An embedded cluster has no such setting.
pub(crate) const DEFAULT_PREFIX: &str = "crewlet";

/// The longest domain or prefix, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// The length of an nkey seed.
const SEED_BYTES: usize = 58;

/// A login that [`Auth`] has no variant for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OtherLogin {
    Token(Secret),
    Nkey(Secret),
}

/// How a fleet uses its account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccountSettings {
    pub(super) login: Option<OtherLogin>,
    pub(super) tls_first: bool,
    /// Which certificate to accept from a server of an embedded cluster.
    pub trust: Option<CertificateTrust>,
    domain: Option<String>,
    prefix: Option<String>,
    /// The size of every bucket that has none in `slot_bytes`.
    bytes: Option<u64>,
    slot_bytes: BTreeMap<&'static str, u64>,
}

impl Access {
    /// Logs in with a user and a password.
    ///
    /// # Errors
    /// The access has a login already.
    pub fn with_password(mut self, user: &str, password: Secret) -> Result<Access, BadArgument> {
        self.check_no_login("password")?;
        self.auth = Auth::Password { user: user.to_owned(), password };
        Ok(self)
    }

    /// Logs in with a token. [`Access::auth`] and [`Access::exposed`] do not show it.
    ///
    /// # Errors
    /// The access has a login already.
    pub fn with_token(mut self, token: Secret) -> Result<Access, BadArgument> {
        self.check_no_login("token")?;
        self.account.login = Some(OtherLogin::Token(token));
        Ok(self)
    }

    /// Logs in with the seed of a user's nkey. [`Access::auth`] and [`Access::exposed`] do not show it.
    ///
    /// # Errors
    /// The access has a login already, or the text is not a user's seed.
    pub fn with_nkey(mut self, seed: Secret) -> Result<Access, BadArgument> {
        self.check_no_login("nkey")?;
        if !seed.expose().starts_with("SU") || seed.expose().len() != SEED_BYTES {
            return Err(BadArgument::new("NATS nkey", "***", "a user's seed starts with SU and has 58 characters"));
        }
        self.account.login = Some(OtherLogin::Nkey(seed));
        Ok(self)
    }

    /// Starts TLS before the server's greeting, for servers with `handshake_first`.
    #[must_use]
    pub fn with_tls_first(mut self) -> Access {
        self.account.tls_first = true;
        self
    }

    /// Uses the JetStream of this domain, for example that of the hub behind a leaf node.
    ///
    /// # Errors
    /// The name is not one token of a subject.
    pub fn with_domain(mut self, domain: &str) -> Result<Access, BadArgument> {
        let is_allowed = |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, '.' | '*' | '>');
        if !(1..=NAME_BYTES_MAX).contains(&domain.len()) || !domain.chars().all(is_allowed) {
            return Err(BadArgument::new("JetStream domain", domain, "1 to 64 bytes without a space . * >"));
        }
        self.account.domain = Some(domain.to_owned());
        Ok(self)
    }

    /// Sets the first part of every bucket's name. Fleets with different prefixes can share an account.
    ///
    /// # Errors
    /// No bucket can have such a name.
    pub fn with_prefix(mut self, prefix: &str) -> Result<Access, BadArgument> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        if !(1..=NAME_BYTES_MAX).contains(&prefix.len()) || !prefix.bytes().all(is_allowed) {
            return Err(BadArgument::new("prefix", prefix, "1 to 64 of A-Z a-z 0-9 _ -"));
        }
        self.account.prefix = Some(prefix.to_owned());
        Ok(self)
    }

    /// Limits the size of one slot's bucket. Without a slot, it limits every bucket that has no size of its own. A full bucket
    /// refuses writes. The size of an existing bucket is raised, and never lowered.
    ///
    /// # Errors
    /// An unknown slot, or a size that the server cannot store.
    pub fn with_bucket_bytes(mut self, slot: Option<&str>, bytes: u64) -> Result<Access, BadArgument> {
        if !matches!(i64::try_from(bytes), Ok(1..)) {
            return Err(BadArgument::new("bucket size", bytes.to_string(), "at least 1, and below 2^63"));
        }
        let Some(name) = slot else {
            self.account.bytes = Some(bytes);
            return Ok(self);
        };
        let names = SLOTS.map(|slot| slot.name);
        let known = names.iter().find(|known| **known == name);
        let known = known.ok_or_else(|| BadArgument::new("slot", name, format!("one of {}", names.join(", "))))?;
        self.account.slot_bytes.insert(known, bytes);
        Ok(self)
    }

    /// The JetStream domain. `None`: that of the connected server.
    pub fn domain(&self) -> Option<&str> {
        self.account.domain.as_deref()
    }

    /// The first part of every bucket's name.
    pub fn prefix(&self) -> &str {
        self.account.prefix.as_deref().unwrap_or(DEFAULT_PREFIX)
    }

    /// The size of each limited bucket, by the name of its slot.
    pub(crate) fn bucket_bytes(&self) -> BTreeMap<&'static str, u64> {
        let size = |slot: &str| self.account.slot_bytes.get(slot).copied().or(self.account.bytes);
        SLOTS.iter().filter_map(|slot| Some((slot.name, size(slot.name)?))).collect()
    }

    /// Whether it comes from [`Access::join`].
    pub fn is_join(&self) -> bool {
        matches!(self.account.trust, Some(CertificateTrust::Members(_)))
    }

    /// Applies the settings of a [`Connect`](crate::Connect). Each one that is set replaces the access's own.
    pub(crate) fn with_settings(mut self, credentials: Option<PathBuf>, tls: Tls) -> Access {
        if let Some(file) = credentials {
            self.auth = Auth::Credentials(file);
            self.account.login = None;
        }
        self.tls = Tls { ca: tls.ca.or(self.tls.ca), client: tls.client.or(self.tls.client) };
        self
    }

    fn check_no_login(&self, kind: &str) -> Result<(), BadArgument> {
        if self.auth == Auth::Open && self.account.login.is_none() {
            return Ok(());
        }
        Err(BadArgument::new("NATS login", kind, "only one of a password, a token, an nkey and a credentials file"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access(urls: &str) -> Access {
        Access::external(urls, None, Tls::default()).unwrap()
    }

    #[test]
    fn second_login_is_refused_and_no_login_is_shown() {
        let token = access("nats://a").with_token(Secret::new("hush")).unwrap();
        assert!(!format!("{token:?}{}", token.exposed()).contains("hush"));
        for first in [token, access("nats://ann:hush@a")] {
            let error = first.with_password("bob", Secret::new("hush")).unwrap_err().to_string();
            assert!(error.contains("only one of") && !error.contains("hush"), "{error}");
        }
    }

    #[test]
    fn size_of_a_slot_wins_over_the_size_of_all() {
        let one = access("nats://a").with_bucket_bytes(Some("inbox"), 9).unwrap();
        assert_eq!(one.bucket_bytes(), BTreeMap::from([("inbox", 9)]));
        let all = one.with_bucket_bytes(None, 5).unwrap().bucket_bytes();
        assert_eq!((all.len(), all["inbox"], all["leases"]), (SLOTS.len(), 9, 5));
    }
}
