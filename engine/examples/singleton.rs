//! One of many workers runs, and another takes over when it ends. Run it with `cargo run -p engine --example singleton`.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), engine::Error> {
    let broker = engine::embedded().await?;
    let url = broker.embedded_url().unwrap_or_default();
    // In production each worker is a process. Here each has a connection of its own.
    tokio::try_join!(run_once(&url, "ada"), run_once(&url, "bob"), run_once(&url, "eve"))?;
    Ok(())
}

/// Waits until no other worker runs, works, and makes room for the next.
async fn run_once(url: &str, name: &str) -> Result<(), engine::Error> {
    let coordination = engine::connect(url).node(name).await?;
    // A standby keeps waiting through an election or an outage of the brokers.
    let lease = coordination.wait_for("lock:singleton", Duration::from_secs(10)).await?;
    println!("{name} runs under token {}", lease.token());
    if let Err(unknown) = lease.release().await {
        eprintln!("{name} is done, and its lease ends within 10 s: {unknown}");
    }
    Ok(())
}
