//! Writes a program's data of format 6 into the NATS of `NATS_URL`, and ends as in a crash; see ../README.md.

use std::time::Duration;

use engine::{Coordination, Error, Shard, Shards};

const HOUR: Duration = Duration::from_secs(3600);
const GROUP_TTL: Duration = Duration::from_secs(20);
const SHARDS: usize = 4;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let fleet = engine::connect(&std::env::var("NATS_URL")?).leases_only().node("relay").await?;

    let budget = fleet.budget("models", "Europe/Berlin").per_day(10_000).reservation_ttl(2 * HOUR).await?;
    budget.charge(100).await??;
    budget.account("ada").charge(2_000).await??;
    budget.account("bob").reserve(500).await??.settle(30).await?;
    let _open = budget.account("bob").reserve(600).await??;

    for _ in 0..2 {
        fleet.wait_for("lock:export", HOUR).await?.release().await?;
    }
    let _lock = fleet.wait_for("lock:export", HOUR).await?;
    fleet.campaign("leader:api", HOUR, "10.0.0.1:80").await?.release().await?;
    let leader = fleet.campaign("leader:api", HOUR, "10.0.0.2:80").await?;
    leader.proclaim("10.0.0.2:443").await?;

    let _groups = tokio::try_join!(third_tenure(&fleet, "orders", false), third_tenure(&fleet, "devices", true))?;
    // The first renewal copies each fencing token into its record.
    tokio::time::sleep(Duration::from_secs(4)).await;
    std::process::exit(0)
}

/// Joins a group three times, and keeps the shards of the last time.
async fn third_tenure(fleet: &Coordination, group: &str, is_bound: bool) -> Result<(Shards, Vec<Shard>), Error> {
    for _ in 0..2 {
        let (member, held) = join(fleet, group, is_bound).await?;
        drop(held);
        member.leave().await;
    }
    join(fleet, group, is_bound).await
}

async fn join(fleet: &Coordination, group: &str, is_bound: bool) -> Result<(Shards, Vec<Shard>), Error> {
    let join = fleet.shards(group, 0..SHARDS).ttl(GROUP_TTL);
    let mut member = if is_bound { join.renew_once_per_process().await? } else { join.await? };
    let mut held = Vec::new();
    while held.len() < SHARDS {
        held.push(member.next().await);
    }
    Ok((member, held))
}
