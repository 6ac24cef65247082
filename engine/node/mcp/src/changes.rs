//! Tells a connection to list its server's tools again. Tests: `engine/node/agents/src/turn/tests/tools`.

use tokio::sync::watch;

/// Counts the reasons to list a server's tools again.
#[derive(Clone, Default)]
pub(crate) struct Changes(watch::Sender<u64>);

impl Changes {
    pub(crate) fn announce(&self) {
        self.0.send_modify(|count| *count += 1);
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }

    /// Whether both count for the same connection.
    pub(crate) fn is_same(&self, other: &Changes) -> bool {
        self.0.same_channel(&other.0)
    }

    pub(crate) fn count(&self) -> u64 {
        *self.0.borrow()
    }
}
