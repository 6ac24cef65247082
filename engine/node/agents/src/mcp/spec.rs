//! How to start or reach an MCP server, with every reference resolved.
//!
//! It stays in memory, and has neither a digest nor a printed form. Tests: in this file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crewlet_state::applied::values::Values;
use crewlet_state::support::redact::Secrets;
use mcp_client::{Endpoint, Redactor};
use nodeproto::company::{McpServer, Template, Unset};
use tokio::process::Command;
use zeroize::Zeroizing;

/// The variables of the node that each server gets. The others may hold the node's own secrets.
const INHERITED: [&str; 8] = ["HOME", "LANG", "LOGNAME", "PATH", "SHELL", "TMPDIR", "TZ", "USER"];

type Text = Zeroizing<String>;

/// How to start a server.
#[derive(PartialEq, Eq)]
pub(super) struct Spec {
    program: Text,
    args: Vec<Text>,
    env: BTreeMap<String, Text>,
    endpoint: Option<Endpoint>,
    /// What its output must not show.
    pub(super) secrets: Secrets,
}

impl Spec {
    /// Resolves the references of a server.
    pub(super) fn resolve(server: &McpServer, values: &Values) -> Result<Spec, Unset> {
        let McpServer { command, args, env, url, headers, .. } = server;
        let resolved_env = env.iter().map(|(name, value)| Ok((name.clone(), values.resolve(value)?)));
        let resolved_env: BTreeMap<String, Text> = resolved_env.collect::<Result<_, Unset>>()?;
        // A secret that was read from a file often ends with a line break.
        let trimmed = |text| values.resolve(text).map(|text| Zeroizing::new(text.trim().to_owned()));
        let resolved_headers = headers.iter().map(|(name, value)| Ok((name.clone(), trimmed(value)?)));
        let resolved_headers: BTreeMap<String, Text> = resolved_headers.collect::<Result<_, Unset>>()?;
        // A server that quotes a credential leaves out its scheme, such as `Bearer`.
        let credentials = resolved_headers.values().filter_map(|value| value.rsplit(' ').next());
        let credentials = credentials.map(|value| Zeroizing::new(value.to_owned()));
        let texts = args.iter().chain(env.values()).chain([command]).chain(url).chain(headers.values());
        let references: BTreeSet<&str> = texts.flat_map(Template::references).collect();
        let referenced = references.into_iter().filter_map(|name| values.get(name));
        let secrets = Secrets::new(referenced.chain(resolved_env.values().cloned()).chain(credentials));
        Ok(Spec {
            program: values.resolve(command)?,
            args: args.iter().map(|text| values.resolve(text)).collect::<Result<_, _>>()?,
            env: resolved_env,
            endpoint: url.as_ref().map(trimmed).transpose()?.map(|url| Endpoint { url, headers: resolved_headers }),
            secrets,
        })
    }

    /// Where to reach it. `None` for a child process.
    pub(super) fn endpoint(&self) -> Option<&Endpoint> {
        self.endpoint.as_ref()
    }

    /// Hides its secrets in what it sends.
    pub(super) fn redactor(self: &Arc<Spec>) -> Redactor {
        let spec = self.clone();
        Arc::new(move |text, limit| spec.secrets.redact(text, limit))
    }

    /// The command that starts it.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(&*self.program);
        command.args(self.args.iter().map(|text| &**text)).env_clear();
        command.envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs(self.env.iter().map(|(name, value)| (name, &**value)));
        command
    }
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// The server of this document, where `${KEY}` has this value.
    pub(in super::super) fn spec(server: Value, key: &str) -> Spec {
        let company = json!({"name": "a", "mcp_servers": {"s": server}});
        let company = nodeproto::company::Company::adopt(&company).unwrap();
        let secrets = [("KEY".to_owned(), Ok(Zeroizing::new(key.to_owned())))];
        let values = Values::new(secrets.into(), Arc::new(|_| None));
        Spec::resolve(&company.mcp_servers["s"], &values).unwrap_or_else(|unset| panic!("{unset}"))
    }

    #[test]
    fn only_a_value_that_the_server_uses_changes_its_specification() {
        let uses = |key| spec(json!({"command": "wiki", "args": ["--key=${KEY}"], "env": {"A": "b"}}), key);
        let other = |key| spec(json!({"command": "wiki", "env": {"A": "b"}}), key);
        assert!(uses("one") == uses("one") && uses("one") != uses("two"));
        assert!(other("one") == other("two") && other("one") != uses("one"));
    }

    #[test]
    fn secrets_are_the_references_and_the_whole_environment() {
        let env = json!({"TOKEN": "Bearer ${KEY}", "LITERAL": "hunter2-and-more", "SHORT": "1"});
        let spec = spec(json!({"command": "wiki", "env": env}), "hunter2\nsecond line");
        let shown = |text: &str| spec.secrets.redact(text.as_bytes(), 99);
        assert_eq!(shown("1 bad key hunter2, second line."), "1 bad key ***, ***.");
        assert_eq!(shown("Bearer hunter2 hunter2-and-more"), "*** ***");
    }
}
