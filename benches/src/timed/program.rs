//! The operations of the timed gate that a program calls as the library's guide shows, on the engine's own threads.
//!
//! Used by [`super::worker`]. Tests: there.

use std::time::Duration;

use engine::broker::Access;
use engine::{Budget, Coordination, Observer, Shard, Shards};

use super::worker::{Outcome, same};

/// The longest that a lock or a shard may have, so none is renewed during a run.
const TTL: Duration = Duration::from_hours(3);

/// How many shards one operation replaces.
const SHARDS: u64 = 100;

/// A handle, with what its operations have opened.
pub(super) struct Program {
    coordination: Coordination,
    budget: Option<Budget>,
    observer: Option<Observer>,
    group: Option<Group>,
}

/// A group whose only member is this program.
struct Group {
    shards: Shards,
    version: u64,
    held: Vec<Shard>,
}

impl Program {
    /// Whether [`Program::run`] has this operation.
    pub(super) fn has(operation: &str) -> bool {
        matches!(operation, "wait-for" | "campaign" | "shards" | "budget")
    }

    pub(super) async fn connect(access: Access, prefix: &str) -> Outcome<Program> {
        let coordination = engine::connect_to(access).prefix(prefix).await?;
        Ok(Program { coordination, budget: None, observer: None, group: None })
    }

    pub(super) async fn prepare(&mut self, operation: &str) -> Outcome {
        match operation {
            "budget" if self.budget.is_none() => {
                self.budget = Some(self.coordination.budget("bench", "UTC").per_day(1 << 40).await?);
            }
            "campaign" if self.observer.is_none() => {
                let observer = self.observer.insert(self.coordination.observe("leader:bench")?);
                same(observer.next().await?, None)?;
            }
            "shards" if self.group.is_none() => {
                let shards = self.coordination.shards("bench", 0..0).ttl(TTL).await?;
                self.group.insert(Group { shards, version: 0, held: Vec::new() }).replace_shards().await?;
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) async fn run(&mut self, operation: &str) -> Outcome {
        match operation {
            "wait-for" => same(self.coordination.wait_for("lock:bench", TTL).await?.release().await?, true),
            "campaign" => {
                let observer = self.observer.as_mut().ok_or("not prepared")?;
                let lease = self.coordination.campaign("leader:bench", TTL, "10.0.0.1:80").await?;
                let value = observer.next().await?.and_then(|leader| leader.value);
                same(value.as_deref(), Some("10.0.0.1:80"))?;
                same(lease.release().await?, true)?;
                same(observer.next().await?, None)
            }
            "shards" => self.group.as_mut().ok_or("not prepared")?.replace_shards().await,
            "budget" => {
                let budget = self.budget.as_ref().ok_or("not prepared")?;
                budget.charge(1_234).await??;
                budget.reserve(1_234).await??.settle(1_000).await?;
                Ok(())
            }
            _ => Err(format!("unknown operation {operation:?}").into()),
        }
    }
}

impl Group {
    /// Takes the next of three sets of names, gives the old shards back, and waits for the new ones.
    async fn replace_shards(&mut self) -> Outcome {
        self.version += 1;
        let first = self.version % 3 * SHARDS;
        self.shards.set_names(self.version, first..first + SHARDS)?;
        for shard in self.held.drain(..) {
            shard.recalled().await;
        }
        for _ in 0..SHARDS {
            self.held.push(self.shards.next().await);
        }
        Ok(())
    }
}
