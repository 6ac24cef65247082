//! Starts brokers and two workers, and runs each row on them in short alternating slices.
//!
//! Uses [`engine::broker`], and [`super::judge`] for the results. Tests: `benches/prove`.

use std::path::Path;
use std::time::Duration;

use engine::broker::{ClusterMember, ClusterOptions, EmbeddedCluster};
use engine::env::Env;
use futures_util::future::try_join;

use super::cpu::Reading;
use super::judge::{Cost, Measured};
use super::leaders;
use super::rows::Row;
use super::side::Side;

/// The argument that makes the gate's own program the worker of the working tree.
pub const WORKER: &str = "--worker";

/// The fewest pairs of slices in a row, however slow the machine is.
const PAIRS_MIN: usize = 10;

/// The brokers are quiet when they use less than a tenth of a core for this long.
const QUIET: Duration = Duration::from_millis(1);

/// How often the gate looks for quiet brokers before it goes on.
const QUIET_LOOKS: usize = 50;

/// The kinds of regressions that a test of the gate can plant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The work is done again.
    Repeat,
    /// The client computes for half of its usual CPU time more.
    ClientCpu,
    /// The client sleeps for half of the operation's usual time. The timer rounds that up to a millisecond.
    Sleep,
}

/// Checks that this system reports CPU time, before the gate spends minutes on a build.
///
/// # Errors
/// The file that cannot be read.
pub fn check_clock() -> Result<(), String> {
    // This process may be too young to have any time counted.
    Reading::of(&[std::os::unix::process::parent_id()]).map(drop)
}

/// Measures rows with two worker programs, the base's first. In the `planted` row, the second gets that loss.
///
/// # Errors
/// Brokers that do not start, or an operation that fails.
pub async fn measure(
    env: &Env,
    programs: [&Path; 2],
    rows: &[Row],
    planted: Option<(&str, Loss)>,
) -> Result<Vec<Measured>, String> {
    let mut measured = Vec::new();
    for rows in rows.chunk_by(|one, next| one.members == next.members) {
        let mut stand = Box::pin(Stand::open(env, programs, rows)).await?;
        for row in rows {
            let loss = planted.filter(|(name, _)| *name == row.name).map(|(_, loss)| loss);
            measured.push(stand.alternate(row, loss).await?);
        }
    }
    Ok(measured)
}

struct Stand {
    env: Env,
    sides: [Side; 2],
    brokers: Vec<u32>,
    // Last, so that the workers end first.
    _cluster: EmbeddedCluster,
}

impl Stand {
    async fn open(env: &Env, programs: [&Path; 2], rows: &[Row]) -> Result<Stand, String> {
        let members = rows[0].members;
        let cluster = EmbeddedCluster::start(ClusterOptions::new(members), env.clone()).await;
        let cluster = cluster.map_err(|error| format!("start the brokers: {error}"))?;
        let brokers =
            cluster.members().iter().map(ClusterMember::pid).collect::<Option<_>>().ok_or("a broker has ended")?;
        // Both workers connect to the first member, which will lead every stream.
        let urls = cluster.access().exposed();
        let url = urls.split(',').next().unwrap_or_default();
        let mut base = Side::start(env, "base", programs[0], url, members).await?;
        let mut tree = Side::start(env, "tree", programs[1], url, members).await?;
        for row in rows {
            try_join(base.step("prepare", row), tree.step("prepare", row)).await?;
        }
        if members > 1 {
            Box::pin(leaders::gather(env, cluster.access())).await?;
        }
        Ok(Stand { env: env.clone(), sides: [base, tree], brokers, _cluster: cluster })
    }

    async fn alternate(&mut self, row: &Row, loss: Option<Loss>) -> Result<Measured, String> {
        // The first slices create records and fill caches.
        for side in [0, 1, 1] {
            self.slice(side, row).await?;
        }
        let usual = self.slice(0, row).await?;
        let compute = if loss == Some(Loss::ClientCpu) { usual.engine_cpu / 2 } else { Duration::ZERO };
        let sleep = if loss == Some(Loss::Sleep) { usual.time / 2 } else { Duration::ZERO };
        self.sides[1].plant(compute, sleep).await?;
        let mut pairs = Vec::new();
        let until = self.env.now() + row.length();
        while pairs.len() < PAIRS_MIN || self.env.now() < until {
            // Each side leads equally often. The coin keeps periodic work, such as garbage collection, from hitting one side.
            let coin = usize::from(self.env.below(2) == 1);
            for first in [coin, 1 - coin] {
                let mut pair = [Cost::default(); 2];
                for side in [first, 1 - first] {
                    pair[side] = self.slice(side, row).await?;
                    if loss == Some(Loss::Repeat) && side == 1 {
                        pair[side] = pair[side] + self.slice(side, row).await?;
                    }
                }
                pairs.push(pair);
            }
        }
        self.sides[1].plant(Duration::ZERO, Duration::ZERO).await?;
        Measured::of(row.name, &pairs)
    }

    /// The cost of one operation in one slice.
    async fn slice(&mut self, side: usize, row: &Row) -> Result<Cost, String> {
        self.sides[side].step("prepare", row).await?;
        let worker = [self.sides[side].pid];
        let brokers_before = self.quiet().await?;
        let worker_before = Reading::of(&worker)?;
        let time = self.sides[side].step("run", row).await?;
        let brokers_cpu = self.quiet().await?.since(&brokers_before);
        let engine_cpu = Reading::of(&worker)?.since(&worker_before);
        Ok(Cost { brokers_cpu: brokers_cpu / row.times, engine_cpu: engine_cpu / row.times, time: time / row.times })
    }

    /// Reads the brokers' CPU once they are quiet. Replicas still work after the reply, and that belongs to the same slice.
    async fn quiet(&self) -> Result<Reading, String> {
        let mut reading = Reading::of(&self.brokers)?;
        for _ in 0..QUIET_LOOKS {
            let began = self.env.now();
            self.env.sleep(QUIET).await;
            let earlier = std::mem::replace(&mut reading, Reading::of(&self.brokers)?);
            if reading.since(&earlier) * 10 < self.env.now().since(began) {
                break;
            }
        }
        Ok(reading)
    }
}
