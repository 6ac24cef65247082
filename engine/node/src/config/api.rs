//! The node file's `api`: the address, the tokens with their scopes, and the certificate.
//!
//! Uses [`crate::http`]. Tests: `engine/node/tests/node/node_file.rs`, `engine/node/tests/node/access.rs`.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crewlet_cluster::certificates::Files;
use nodeproto::node_file;
use serde::Deserialize;
use serde_json::Value;

use super::data::read_or_generate;
use super::{Api, Resolver, own_token_file};
use crate::http::auth::{Grant, Scope, Scopes, Tokens};
use crate::http::tls::{BadPair, Certificate};

impl Resolver<'_> {
    pub(super) fn api(&mut self, api: &node_file::Api) -> Api {
        let mut tokens: Vec<(String, String, Grant)> = Vec::new();
        for (index, token) in api.auth.tokens.iter().enumerate() {
            let at = format!("api.auth.tokens[{index}].token");
            let text = self.secret(&at, token.token.as_ref(), token.token_file.as_deref());
            let text = self.sendable(&at, &text);
            let grant = Grant { scopes: self.scopes(index, token), seats: self.token_seats(index, token) };
            match tokens.iter().enumerate().find(|(_, (_, other, _))| *other == text) {
                Some((first, (.., others))) if *others != grant => {
                    self.refuse(at, format!("the same as api.auth.tokens[{first}], which has other scopes or seats"));
                }
                Some((first, (id, ..))) if *id != token.id => {
                    self.warn(at, format!("the same as api.auth.tokens[{first}], whose id is never an author"));
                }
                Some(_) | None => {}
            }
            tokens.push((token.id.clone(), text, grant));
        }
        let mut own_token = None;
        if tokens.is_empty() && self.will_start() {
            let path = own_token_file(&self.data("api.auth.tokens"));
            if self.will_start() {
                match token(&path) {
                    Ok(text) => tokens.push(("local".to_owned(), text, Grant::ALL)),
                    Err(error) => self.refuse("api.auth.tokens", format!("missing, and {}: {error}", path.display())),
                }
                own_token = Some(path);
            }
        }
        let tokens = Tokens::scoped(tokens.iter().map(|(id, token, grant)| (&**id, &**token, grant.clone())));
        let host = api.host.clone();
        let port = api.port;
        let anonymous_read = api.auth.allow_anonymous_read;
        Api { host, port, tokens, anonymous_read, own_token }
    }

    /// A token as a request carries it: HTTP drops the spaces around the value of a header.
    fn sendable(&mut self, key: &str, token: &str) -> String {
        let sent = token.trim_ascii();
        if sent.is_empty() || sent.contains(|letter: char| letter.is_ascii_control() && letter != '\t') {
            self.warn(key, "no request can carry this token: it is blank, or has several lines or a control character");
            return token.to_owned();
        }
        sent.to_owned()
    }

    fn scopes(&mut self, index: usize, token: &node_file::Token) -> Scopes {
        let Some(names) = &token.scopes else { return Scopes::ALL };
        if names.is_empty() {
            let rule = "at least one scope, such as read; leave the key out for all";
            self.refuse(format!("api.auth.tokens[{index}].scopes"), rule);
        }
        let scopes = Vec::<Scope>::deserialize(Value::from(names.clone()));
        Scopes::of(&scopes.expect("the table of fields allows only the names of scopes"))
    }

    fn token_seats(&mut self, index: usize, token: &node_file::Token) -> Option<Arc<BTreeSet<String>>> {
        let seats = token.seats.clone()?;
        if seats.is_empty() {
            let rule = "at least one handle; leave the key out for the whole fleet";
            self.refuse(format!("api.auth.tokens[{index}].seats"), rule);
        }
        Some(Arc::new(seats))
    }

    pub(super) fn certificate(&mut self, files: &node_file::ApiTls) -> Option<Certificate> {
        let chain = self.base.join(&files.certificate);
        let read = Certificate::read(chain.clone(), self.base.join(&files.key));
        self.certificates.extend(read.iter().map(|_| Files::Api(chain.clone())));
        let report = |error: BadPair| match error.is_missing() {
            true => self.lack(error.setting, error.to_string()),
            false => self.refuse(error.setting, error.to_string()),
        };
        read.map_err(report).ok()
    }
}

/// The token in a file that only its owner can read. Makes it at the first start.
fn token(path: &Path) -> io::Result<String> {
    read_or_generate(path, || {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes)?;
        Ok(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
    })
}
