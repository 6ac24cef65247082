//! Finds the live nodes whose builds know no conversations. Such a node could not work a delivery with a key.
//!
//! It lists the nodes only when their names change, or its answer is old. Tests: `inbox/tests/conversations.rs`.

use std::time::Duration;

use coordproto::record::conversation::SINCE_VERSION;
use engine::Error;
use engine::env::{Env, Instant};
use tokio::sync::Mutex;

use super::Refusal;
use crate::plane::{NAMES_WITHIN, Plane, on};

/// How long a listing accepts keys while the nodes keep their names, and how long it refuses them.
const ACCEPTS_FOR: Duration = Duration::from_secs(30);
const REFUSES_FOR: Duration = Duration::from_secs(1);

/// How long a message waits for a newer answer than the last one.
const UPDATE_WITHIN: Duration = Duration::from_millis(500);

/// What this node last found. Senders that arrive together share one listing.
#[derive(Default)]
pub(crate) struct Builds(Mutex<Option<Listed>>);

struct Listed {
    names: Vec<String>,
    older: Vec<String>,
    until: Instant,
    /// No request is sent before this time, after one without an answer.
    retry_at: Instant,
}

impl Builds {
    /// Refuses a key while such a node is live. While the nodes are unknown, the last answer holds.
    pub(super) async fn allow_keys(&self, env: &Env, plane: &Plane) -> Result<(), Refusal> {
        let mut last = self.0.lock().await;
        let listed = match &mut *last {
            Some(listed) if env.now() < listed.retry_at => listed,
            Some(listed) => {
                if !matches!(
                    env.within(env.now() + plane.allow(UPDATE_WITHIN, 3), listed.update(env, plane)).await,
                    Ok(Ok(()))
                ) {
                    listed.retry_at = env.now() + NAMES_WITHIN;
                }
                listed
            }
            none => {
                let mut first = Listed { names: Vec::new(), older: Vec::new(), until: env.now(), retry_at: env.now() };
                first.update(env, plane).await.map_err(|error| Refusal::NodesUnknown(error.to_string()))?;
                none.insert(first)
            }
        };
        if listed.older.is_empty() { Ok(()) } else { Err(Refusal::OlderNodes(listed.older.clone())) }
    }
}

impl Listed {
    async fn update(&mut self, env: &Env, plane: &Plane) -> Result<(), Error> {
        let names = on!(plane, store => store.recent_names("node", NAMES_WITHIN).await)?;
        let names = Vec::from_iter(names.iter().map(ToString::to_string));
        if names != self.names || env.now() >= self.until {
            self.older = Box::pin(plane.nodes_before(SINCE_VERSION)).await?;
            self.names = names;
            self.until = env.now() + if self.older.is_empty() { ACCEPTS_FOR } else { REFUSES_FOR };
        }
        Ok(())
    }
}
