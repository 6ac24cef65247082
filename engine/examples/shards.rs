//! Works this process's share of eight partitions. Run it with `cargo run -p engine --example shards`.

#[tokio::main]
async fn main() -> Result<(), engine::Error> {
    // Each process runs this same code, with `engine::connect(url)`.
    let coordination = engine::embedded().await?;
    let mut shards = coordination.shards("orders", 0..8).await?;
    let mut workers = tokio::task::JoinSet::new();
    // A service loops until its stop signal. This one is alone, and stops when it has all eight.
    while workers.len() < 8 {
        workers.spawn(work(shards.next().await));
    }
    shards.leave().await;
    Ok(())
}

async fn work(shard: engine::Shard) {
    println!("partition {} is mine under token {}", shard.name(), shard.token());
    // Real work runs beside this wait. It sends the token with every write, and stops at once at `shard.lost()`.
    shard.recalled().await;
    if shard.is_held() {
        println!("partition {} is finished, and given back", shard.name());
    }
}
