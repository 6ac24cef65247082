//! Looks for the programs of the company's MCP servers, when a document is rehearsed.
//!
//! An apply goes on without them: [`crewlet_agents::mcp`] shows a server that does not start, and tries it again. Tests: in this file.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use crewlet_state::applied::Applied;
use engine::tasks;

/// A fault for each server that this node cannot start.
pub(super) async fn faults(next: &Applied) -> Vec<String> {
    let mut programs = Vec::new();
    let mut faults = Vec::new();
    for (name, server) in &next.company.mcp_servers {
        if let Some(url) = &server.url {
            // A rehearsal sends no request: whether a server answers now says little about the document.
            let fault = match next.values.resolve(url) {
                Ok(url) if is_endpoint(url.trim()) => continue,
                Ok(_) => "its value on this node is no http or https URL".to_owned(),
                Err(unset) => unset.to_string(),
            };
            faults.push(format!("mcp_servers.{name}.url: {fault}"));
            continue;
        }
        match next.values.resolve(&server.command) {
            Ok(program) => programs.push((name.clone(), program.to_string())),
            Err(unset) => faults.push(format!("mcp_servers.{name}.command: {unset}")),
        }
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    // A file system that hangs must not hold up other tasks.
    faults.extend(tasks::blocking(move || missing(&programs, &path)).await);
    faults
}

/// A fault for each program that this node lacks. A resolved name may hold a secret, so no fault quotes it.
fn missing(programs: &[(String, String)], path: impl AsRef<OsStr>) -> Vec<String> {
    let lacks = programs.iter().filter(|(_, program)| !is_program(program, path.as_ref()));
    lacks.map(|(name, _)| format!("mcp_servers.{name}.command: this node has no such program")).collect()
}

fn is_endpoint(url: &str) -> bool {
    reqwest::Url::parse(url).is_ok_and(|url| matches!(url.scheme(), "http" | "https"))
}

fn is_program(program: &str, path: &OsStr) -> bool {
    if program.contains('/') {
        return is_executable(Path::new(program));
    }
    std::env::split_paths(path).any(|folder: PathBuf| is_executable(&folder.join(program)))
}

fn is_executable(file: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    file.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn server_with_a_url_needs_no_program_and_a_valid_url() {
        let servers = serde_json::json!({"good": {"url": "${GOOD}"}, "bad": {"url": "${BAD}"}});
        let company = nodeproto::company::Company::adopt(&serde_json::json!({"name": "a", "mcp_servers": servers}));
        let variables =
            |name: &str| Some(if name == "GOOD" { "http://127.0.0.1:1/mcp\n" } else { "hunter2" }.to_owned());
        let next = Applied {
            epoch: 1,
            revision: "cfg-1".to_owned(),
            activated_at: jiff::Timestamp::UNIX_EPOCH,
            company: company.unwrap(),
            values: crewlet_state::applied::values::Values::new([].into(), std::sync::Arc::new(variables)),
        };
        assert_eq!(faults(&next).await, ["mcp_servers.bad.url: its value on this node is no http or https URL"]);
    }

    #[test]
    fn program_is_found_by_its_path_or_its_name() {
        let of = |program: &str| [("s".to_owned(), program.to_owned())];
        for there in ["/bin/sh", "sh"] {
            assert!(missing(&of(there), "/nowhere:/bin").is_empty(), "{there}");
        }
        for gone in ["/bin/no-such-program", "no-such-program", "/bin", "/etc/passwd", ""] {
            assert_eq!(missing(&of(gone), "/bin"), ["mcp_servers.s.command: this node has no such program"], "{gone}");
        }
    }
}
