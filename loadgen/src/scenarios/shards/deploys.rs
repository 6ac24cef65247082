//! The bad deploys of a run: each is a further handle that misbehaves for a while, and is then gone.
//!
//! Uses `handle`. Tests: `loadgen/tests/scenarios/shards.rs`.

use std::sync::Arc;
use std::time::Duration;

use super::handle::{Conduct, Group, Handle};
use super::ledger::Change;
use super::{CHECK_INTERVAL, Sharing};
use crate::harness::target::Unavailable;

/// How long the processes of a crash loop live. A handle asks for shards after two seconds.
const LIVES: [Duration; 4] =
    [Duration::from_millis(500), Duration::from_secs(3), Duration::from_secs(3), Duration::from_millis(500)];

/// How long a slow start lasts, and a failing worker.
const FAULT_TIME: Duration = Duration::from_secs(6);

impl Sharing {
    /// Runs each bad deploy, with handles from the number `next` on. Returns whether the run goes on.
    pub(super) async fn bad_deploys(&self, group: &Arc<Group>, next: usize) -> Result<bool, Unavailable> {
        let env = &self.run.env;
        let shards = self.args.shards;
        let mut numbers = next..;
        let mut connect = async |conduct| Handle::connect(group, numbers.next().unwrap_or(next), conduct).await;

        let mut lives = Vec::new();
        for life in LIVES {
            lives.push((connect(Conduct::sound(shards)).await?, life));
        }
        let crash_loop = async {
            for (handle, life) in lives {
                handle.join();
                env.sleep(life).await;
                self.kill(handle).await;
            }
        };
        if !self.step(Change::CrashLoop, crash_loop).await {
            return Ok(false);
        }

        // It lacks the first half of the names, and has some more.
        let added = shards..shards + shards.div_ceil(10);
        let canary = connect(Conduct { names: shards / 2..added.end, ..Conduct::sound(shards) }).await?;
        let run_canary = async {
            canary.join();
            while !added.clone().all(|shard| self.ledger.lock().is_worked(&shard.to_string())) {
                env.sleep(CHECK_INTERVAL).await;
            }
            canary.leave().await;
        };
        if !self.step(Change::Canary, run_canary).await {
            return Ok(false);
        }

        for (change, conduct) in [
            (Change::SlowStart, Conduct { asks: false, ..Conduct::sound(shards) }),
            (Change::FailingWorker, Conduct { works: false, ..Conduct::sound(shards) }),
        ] {
            let handle = connect(conduct).await?;
            let misbehave = async {
                handle.join();
                env.sleep(FAULT_TIME).await;
                handle.leave().await;
            };
            if !self.step(change, misbehave).await {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
