//! The MCP servers that a seat has for itself. They live as long as the node holds the seat. Tests: `turn/tests`.
//!
//! Each turn starts the added ones and stops the removed ones. A running one keeps its credentials until the seat moves.

use std::collections::BTreeMap;
use std::sync::Arc;

use crewlet_state::applied::Applied;

use super::spec::Spec;
use super::{Server, Servers, State, end};

/// The seat whose own server this is, and the server's name in the company.
pub(super) fn seat_of(server: &str) -> Option<(&str, &str)> {
    // No name of the company contains a slash.
    server.split_once('/')
}

/// The name in the company of the server with this row.
pub(super) fn name_of(row: &str) -> &str {
    seat_of(row).map_or(row, |(_, name)| name)
}

impl Servers {
    /// Starts the seat's own servers, when the node has claimed the seat.
    ///
    /// # Errors
    /// Every server with a reference that has no value. The others start.
    pub fn start_own(&self, seat: &str, applied: &Applied) -> Result<(), Vec<String>> {
        let faults = self.follow_own(seat, applied);
        if faults.is_empty() { Ok(()) } else { Err(faults.iter().map(|(row, why)| format!("{row}: {why}")).collect()) }
    }

    /// Starts the own servers that a seat lacks, and stops those that the company has removed. A failed one gets the
    /// company's current settings. Returns the references without a value, by row.
    pub(super) fn follow_own(&self, seat: &str, applied: &Applied) -> BTreeMap<String, String> {
        let mut wanted = BTreeMap::new();
        let mut faults = BTreeMap::new();
        let own = applied.company.roles.get(seat).into_iter().flat_map(|role| &role.mcp_servers);
        for (name, own) in own {
            let Some(mut server) = applied.company.mcp_servers.get(name).cloned() else { continue };
            server.env.extend(own.env.clone());
            server.headers.retain(|name, _| !own.headers.keys().any(|own| own.eq_ignore_ascii_case(name)));
            server.headers.extend(own.headers.clone());
            let row = format!("{seat}/{name}");
            match Spec::resolve(&server, &applied.values) {
                Ok(spec) => drop(wanted.insert(row, Arc::new(spec))),
                Err(unset) => drop(faults.insert(row, unset.to_string())),
            }
        }
        let mut servers = self.0.servers.lock();
        let prefix = format!("{seat}/");
        let held = servers.range(prefix.clone()..).take_while(|(row, _)| row.starts_with(&prefix));
        for (row, server) in held.filter(|(row, _)| !faults.contains_key(*row)) {
            let next = wanted.remove(row);
            let now = server.wanted.borrow().clone();
            let has_failed = self.0.rows.borrow().get(row).is_some_and(|row| row.state == State::Failed);
            if next != now && (has_failed || next.is_none() || now.is_none()) {
                self.want(row, server, next);
            }
        }
        for (row, spec) in wanted {
            servers.insert(row.clone(), self.start(row, spec));
        }
        faults
    }

    /// Stops the seat's own servers, before the node gives the seat up. The next holder may start the same ones, so they are
    /// killed once the seat is `fenced`.
    pub async fn stop_own(&self, seat: &str, fenced: impl Future<Output = ()>) {
        let is_own = |name: &String, _: &mut Server| seat_of(name).is_some_and(|(owner, _)| owner == seat);
        let own: Vec<Server> = self.0.servers.lock().extract_if(.., is_own).map(|(_, server)| server).collect();
        self.0.warned.lock().remove(seat);
        end(own.into_iter(), fenced).await;
    }
}
