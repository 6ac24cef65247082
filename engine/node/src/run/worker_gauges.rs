//! The gauges of the parts that work a node's seats. Tests: `engine/node/tests/node/metrics.rs`.

use crate::mcp::{Servers, State};
use crate::metrics::{Page, node};
use crate::turn::Turns;

/// What a scrape reads of them.
pub(super) fn source(turns: Turns, servers: &Servers, max_concurrent: usize) -> impl Fn(&mut Page) + use<> {
    let rows = servers.rows();
    move |page| {
        page.set(&node::TURNS_MAX, &[], max_concurrent as f64);
        page.set(&node::KEYS_COOLING, &[], turns.keys_cooling() as f64);
        let rows = rows.borrow();
        for (state, name) in [(State::Running, "running"), (State::Starting, "starting"), (State::Failed, "failed")] {
            page.set(&node::MCP_SERVERS, &[name], rows.values().filter(|row| row.state == state).count() as f64);
        }
    }
}
