//! How a client reaches a NATS: addresses, credentials and TLS.
//!
//! An embedded cluster provides an [`Access`]. For any other NATS, use [`Access::external`]. Passwords are separate from
//! the addresses, because the client library ignores them there. No log line contains them.
//!
//! Tests: `engine/tests/engine/broker_access.rs` and in this file.

use std::path::{Path, PathBuf};

use async_nats::{ConnectOptions, ServerAddr};
use coordproto::answer::BadArgument;
use percent_encoding::percent_decode_str;

use super::account::{AccountSettings, OtherLogin};
use super::secret::Secret;
use crate::{input, tasks};

/// How the client authenticates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Auth {
    /// Without credentials.
    Open,
    /// A user with a password.
    Password {
        /// The user.
        user: String,
        /// The password.
        password: Secret,
    },
    /// A credentials file (`.creds`): a JWT and the seed that signs for it.
    Credentials(PathBuf),
}

/// The TLS settings, for `tls://` URLs and for servers that require TLS. If one of the two is set, a server without TLS is
/// refused, with any URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// A PEM file of CA certificates, instead of the system's.
    pub ca: Option<PathBuf>,
    /// The client's own certificate and key.
    pub client: Option<ClientCertificate>,
}

/// A client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    /// The PEM file of the certificate chain.
    pub certificate: PathBuf,
    /// The PEM file of its key.
    pub key: PathBuf,
}

/// A credentials or certificate file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("NATS {what} {}: {source}", path.display())]
pub struct AccessError {
    /// The kind of the file.
    what: &'static str,
    path: PathBuf,
    source: std::io::Error,
}

/// The addresses, credentials and TLS settings of a NATS, and where a fleet keeps its buckets there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    urls: Vec<String>,
    pub(super) auth: Auth,
    /// The TLS settings.
    pub tls: Tls,
    /// The settings beyond the URLs, such as the prefix of the buckets.
    pub account: AccountSettings,
}

impl Access {
    /// Connects to this member only, and gives up soon after the connection's end. A dropped client would go on
    /// reconnecting, also to a later server with other passwords.
    #[doc(hidden)]
    pub async fn connect_once(&self) -> Result<async_nats::Client, String> {
        let options = self.connect_options().await.map_err(|error| error.to_string())?.max_reconnects(1);
        options.ignore_discovered_servers().connect(self.urls()).await.map_err(|error| error.to_string())
    }

    /// Access to an embedded cluster: loopback without TLS, with a user and a password.
    pub fn embedded(urls: Vec<String>, user: &str, password: &Secret) -> Access {
        let auth = Auth::Password { user: user.to_owned(), password: password.clone() };
        Access { urls, auth, tls: Tls::default(), account: AccountSettings::default() }
    }

    /// Access to a NATS that runs elsewhere. `urls` has one or more `nats://[user:password@]host[:port]` or `tls://…`,
    /// separated by commas. The default port is 4222. User and password are percent-decoded.
    ///
    /// # Errors
    /// The invalid URL without its password, and the rule.
    pub fn external(urls: &str, credentials: Option<PathBuf>, tls: Tls) -> Result<Access, BadArgument> {
        let mut addresses = Vec::new();
        let mut auth = credentials.map(Auth::Credentials);
        for given in urls.split(',').map(str::trim) {
            let (url, user) = parse(given)?;
            addresses.push(url);
            match (&auth, user) {
                (_, None) => {}
                (None, Some(user)) => auth = Some(user),
                (Some(Auth::Credentials(_)), Some(_)) => {
                    return Err(bad_url(given, "no user in the URL beside a credentials file"));
                }
                (Some(known), Some(user)) if *known == user => {}
                (Some(_), Some(_)) => {
                    return Err(bad_url(given, "the same user and password in every URL that has one"));
                }
            }
        }
        Ok(Access { urls: addresses, auth: auth.unwrap_or(Auth::Open), tls, account: AccountSettings::default() })
    }

    /// The addresses without user and password, for `ConnectOptions::connect`.
    pub fn urls(&self) -> &[String] {
        &self.urls
    }

    /// How the client authenticates.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// The URLs with user and password, separated by commas, as [`Access::external`] reads them. Do not log them.
    pub fn exposed(&self) -> String {
        let with_login = |url: &String| match &self.auth {
            Auth::Password { user, password } => {
                let escaped = |text| percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC);
                let user = escaped(user);
                let password = escaped(password.expose());
                url.replacen("://", &format!("://{user}:{password}@"), 1)
            }
            Auth::Open | Auth::Credentials(_) => url.clone(),
        };
        self.urls.iter().map(with_login).collect::<Vec<_>>().join(",")
    }

    /// The client library's options with the credentials and TLS settings. All other options keep their defaults.
    ///
    /// # Errors
    /// A file that cannot be read, or lacks its certificate or key.
    pub async fn connect_options(&self) -> Result<ConnectOptions, AccessError> {
        let mut options = ConnectOptions::new();
        match &self.auth {
            Auth::Open => {}
            Auth::Password { user, password } => {
                options = options.user_and_password(user.clone(), password.expose().to_owned());
            }
            Auth::Credentials(path) => {
                let file = path.clone();
                let text = tasks::blocking(move || input::value(file)).await;
                // The library needs a newline after the last line.
                let read = text.and_then(|text| options.credentials(&format!("{text}\n")));
                options = read.map_err(failed("credentials file", path))?;
            }
        }
        match &self.account.login {
            None => {}
            Some(OtherLogin::Token(token)) => options = options.token(token.expose().to_owned()),
            Some(OtherLogin::Nkey(seed)) => options = options.nkey(seed.expose().to_owned()),
        }
        if self.is_join() {
            tasks::blocking(super::trust::check_system_cas).await.map_err(failed("client", Path::new("TLS")))?;
        }
        if let Some(trust) = &self.account.trust {
            options = trust.apply(options);
        }
        if self.account.tls_first {
            options = options.tls_first();
        }
        if self.tls != Tls::default() {
            let tls = self.tls.clone();
            options = tasks::blocking(move || super::pem::for_client(options, &tls)).await?;
        }
        Ok(options)
    }
}

/// Adds the kind of a file and its path to an I/O error.
pub fn failed(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> AccessError {
    let path = path.to_owned();
    move |source| AccessError { what, path, source }
}

/// Checks that a file can be opened.
pub async fn readable(what: &'static str, path: &Path) -> Result<(), AccessError> {
    let opened = path.to_owned();
    tasks::blocking(move || std::fs::File::open(opened).map(drop)).await.map_err(failed(what, path))
}

/// Splits a URL into the address and the credentials.
fn parse(given: &str) -> Result<(String, Option<Auth>), BadArgument> {
    if given.is_empty() {
        return Err(bad_url(given, "one or more URLs, separated by commas, none of them empty"));
    }
    if !given.starts_with("nats://") && !given.starts_with("tls://") {
        return Err(bad_url(given, "a NATS URL starts with nats:// or tls://"));
    }
    let address = given.parse::<ServerAddr>().map_err(|error| bad_url(given, &error.to_string()))?;
    let mut url = address.into_inner();
    if url.host_str().is_none_or(str::is_empty) {
        return Err(bad_url(given, "a NATS URL names a host"));
    }
    if !matches!(url.path(), "" | "/") || url.query().is_some() || url.fragment().is_some() {
        return Err(bad_url(given, "a NATS URL ends after the port"));
    }
    let decoded = |text: &str| {
        percent_decode_str(text)
            .decode_utf8()
            .map(|text| text.into_owned())
            .map_err(|_| bad_url(given, "user and password are UTF-8 once percent-decoded"))
    };
    let auth = match (url.username(), url.password()) {
        ("", None) => None,
        ("", Some(_)) | (_, None) => {
            return Err(bad_url(
                given,
                "a user comes with a password, and a password with a user; a token has its own setting",
            ));
        }
        (user, Some(password)) => {
            Some(Auth::Password { user: decoded(user)?, password: Secret::new(decoded(password)?) })
        }
    };
    let cleared = url.set_username("").and_then(|()| url.set_password(None));
    cleared.map_err(|()| bad_url(given, "a NATS URL names a host"))?;
    Ok((url.as_str().trim_end_matches('/').to_owned(), auth))
}

/// The error for one URL. Hides everything before the host.
fn bad_url(given: &str, rule: &str) -> BadArgument {
    let shown = match (given.find("://"), given.rfind('@')) {
        (Some(scheme), Some(at)) if scheme < at => format!("{}***{}", &given[..scheme + 3], &given[at..]),
        (None, Some(at)) => format!("***{}", &given[at..]),
        _ => given.to_owned(),
    };
    BadArgument::new("NATS URL", shown, rule)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn external(urls: &str) -> Result<Access, BadArgument> {
        Access::external(urls, None, Tls::default())
    }

    #[test]
    fn user_and_password_leave_the_urls() {
        let access = external("nats://ann:p%40ss@a:4222, tls://b.example").unwrap();
        assert_eq!(access.urls(), ["nats://a:4222", "tls://b.example"]);
        assert_eq!(access.auth(), &Auth::Password { user: "ann".into(), password: Secret::new("p@ss") });
        assert_eq!(access.exposed(), "nats://ann:p%40ss@a:4222,tls://ann:p%40ss@b.example");
        assert_eq!(external(&access.exposed()).unwrap(), access);
        assert!(!format!("{access:?}").contains("p@ss"));
    }

    #[test]
    fn a_broken_url_is_named_with_its_rule_and_without_its_password() {
        let cases = [
            ("", "none of them empty"),
            ("nats://a,", "none of them empty"),
            ("a:4222", "starts with nats://"),
            ("http://a", "starts with nats://"),
            ("ann:hush@a", "starts with nats://"),
            ("nats://", "names a host"),
            ("nats://ann:hush@", "host"),
            ("nats://a:70000", "port"),
            ("nats://ann:hush@a/x", "ends after the port"),
            ("nats://ann@a", "comes with a password"),
            ("nats://:hush@a", "comes with a password"),
            ("nats://ann:hush@a,nats://bob:hush@b", "the same user"),
        ];
        for (given, rule) in cases {
            let error = external(given).unwrap_err().to_string();
            assert!(error.contains(rule), "{given}: {error}");
            assert!(!error.contains("hush"), "{given}: {error}");
        }
    }

    #[test]
    fn a_credentials_file_stands_alone() {
        let creds = || Some(PathBuf::from("/x.creds"));
        assert!(Access::external("nats://ann:hush@a", creds(), Tls::default()).is_err());
        let access = Access::external("nats://a", creds(), Tls::default()).unwrap();
        assert_eq!(access.auth(), &Auth::Credentials("/x.creds".into()));
    }

    #[tokio::test]
    async fn a_missing_file_is_named() {
        let tls = Tls { ca: Some("/nowhere/ca.pem".into()), client: None };
        let access = Access::external("tls://a", None, tls).unwrap();
        let error = access.connect_options().await.map(drop).unwrap_err().to_string();
        assert!(error.starts_with("NATS authority file /nowhere/ca.pem: "), "{error}");
        let access = Access::external("nats://a", Some("/nowhere/x.creds".into()), Tls::default()).unwrap();
        let error = access.connect_options().await.map(drop).unwrap_err().to_string();
        assert!(error.starts_with("NATS credentials file /nowhere/x.creds: "), "{error}");
    }
}
