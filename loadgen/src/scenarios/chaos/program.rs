//! A program on the library beside the nodes: its instances share a group of shards, and charge a budget of their own.
//!
//! [`super::receipts`] judges what they saw. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::convert::Infallible;
use std::time::Duration;

use engine::broker::Access;
use engine::{Budget, Coordination, Shard, Shards};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;

use super::receipts::Tenure;
use super::trial::{Failure, Trial};

const INSTANCES: usize = 3;
const SHARDS: usize = 12;

/// The name of the group, and of the budget.
const NAME: &str = "chaos";

/// The pause between two charges, and before an instance starts again.
const PAUSE: Duration = Duration::from_secs(1);
/// How often a worker notes that it holds its shard.
const WORK_INTERVAL: Duration = Duration::from_millis(100);
/// An instance runs for one to three times this long, so that shards also move without a fault.
const LIFETIME_MIN: Duration = Duration::from_secs(20);
/// How long an instance waits for its releases. Afterwards its shards expire.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);

type Failed = Box<dyn std::error::Error>;

impl Trial<'_> {
    /// The program is of this build, and would migrate the store under the nodes of an earlier one.
    pub(super) fn has_program(&self) -> bool {
        self.chaos.args.previous.is_none() && self.chaos.args.crewlet.is_none()
    }

    /// Runs for ever, and starts each instance again after its end.
    pub(super) async fn run_program(&self) {
        let supervise = async |instance| {
            loop {
                self.chaos.run.env.sleep(PAUSE).await;
                let _sending = self.sending.read().await;
                if let Err(why) = Box::pin(self.run_instance(instance)).await {
                    tracing::debug!(what = "the start of a program", %why, "step_repeated");
                }
            }
        };
        if self.has_program() {
            join_all((0..INSTANCES).map(supervise)).await;
        }
    }

    /// Shows that a new instance still gets a shard and can charge. Returns what the budget has spent in this month.
    pub(super) async fn finish_program(&self) -> Result<u64, Failure> {
        let attempt = async |instance| -> Result<u64, Failed> {
            let coordination = self.connect(self.access_of(instance)?).await?;
            let shard = self.join(&coordination, instance).await?.next().await;
            self.begin_tenure(&shard);
            let budget = coordination.budget(NAME, "UTC").await?;
            self.charge_program(&budget).await?;
            Ok(budget.used().await?.month.spent)
        };
        self.until("a program's last charge", async |instance| attempt(instance).await.map_err(|why| why.to_string()))
            .await
    }

    /// A member's broker can have another address and login after each start.
    fn access_of(&self, instance: usize) -> std::io::Result<Access> {
        self.cluster.broker_access(instance % self.cluster.member_count(), "crewlet")
    }

    async fn connect(&self, access: Access) -> Result<Coordination, engine::Error> {
        engine::connect_to(access).lease_ttl(self.chaos.args.lease_ttl).await
    }

    /// Every second instance binds its shards.
    async fn join(&self, coordination: &Coordination, instance: usize) -> Result<Shards, engine::Error> {
        let join = coordination.shards(NAME, 0..SHARDS);
        if instance.is_multiple_of(2) { join.await } else { join.renew_once_per_process().await }
    }

    async fn run_instance(&self, instance: usize) -> Result<(), Failed> {
        let env = &self.chaos.run.env;
        let access = self.access_of(instance)?;
        let coordination = self.connect(access.clone()).await?;
        let budget = coordination.budget(NAME, "UTC").await?;
        let mut shards = self.join(&coordination, instance).await?;

        let ends_at = env.now() + LIFETIME_MIN + env.jitter(2 * LIFETIME_MIN);
        let end = async {
            // A restore asks every program to stop.
            while env.now() < ends_at
                && self.sending.try_read().is_ok()
                && matches!(self.access_of(instance), Ok(current) if current == access)
            {
                env.sleep(PAUSE).await;
            }
        };
        tokio::select! {
            () = end => {}
            never = self.work_on_shards(&mut shards) => match never {},
            never = self.keep_charging(&budget) => match never {},
        }
        let _expires = env.within(env.now() + LEAVE_TIMEOUT, shards.leave()).await;
        Ok(())
    }

    async fn work_on_shards(&self, shards: &mut Shards) -> Infallible {
        let mut workers = FuturesUnordered::new();
        loop {
            tokio::select! {
                shard = shards.next() => workers.push(self.work_on_shard(shard)),
                Some(()) = workers.next() => {}
            }
        }
    }

    async fn work_on_shard(&self, shard: Shard) {
        let env = &self.chaos.run.env;
        let tenure = self.begin_tenure(&shard);
        loop {
            env.sleep(WORK_INTERVAL).await;
            let now = env.now();
            if shard.is_held() {
                self.receipts.lock().shards[tenure].1.until = now;
            }
            if shard.is_recalled() {
                return;
            }
        }
    }

    /// Returns the tenure's place among the receipts.
    fn begin_tenure(&self, shard: &Shard) -> usize {
        let now = self.chaos.run.env.now();
        let tenures = &mut self.receipts.lock().shards;
        tenures.push((shard.name().to_owned(), Tenure { token: shard.token(), from: now, until: now }));
        tenures.len() - 1
    }

    async fn keep_charging(&self, budget: &Budget) -> Infallible {
        loop {
            if let Err(why) = self.charge_program(budget).await {
                tracing::debug!(what = "a program's charge", %why, "step_repeated");
            }
            self.chaos.run.env.sleep(PAUSE).await;
        }
    }

    /// Charges one token, and notes the total that the reply names.
    async fn charge_program(&self, budget: &Budget) -> Result<(), Failed> {
        self.receipts.lock().program_charges_sent += 1;
        let usage = budget.charge(1).await??;
        self.receipts.lock().program_totals.push(usage.month.spent);
        Ok(())
    }
}
