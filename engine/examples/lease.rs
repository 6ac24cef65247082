//! Holds one lease while it works. Run it with `cargo run -p engine --example lease`.

use std::time::Duration;

use engine::Acquire;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Starts a broker for this process only. To share one: `engine::connect("nats://127.0.0.1:4222")`.
    let coordination = engine::embedded().node("n1").await?;
    match coordination.acquire("lock:report", Duration::from_secs(30)).await? {
        Acquire::Held(lease) => {
            tokio::select! {
                result = work(lease.token()) => {
                    lease.release().await?;
                    result?;
                }
                // Resolves before another node can hold the lease, even if no broker answers.
                () = lease.lost() => eprintln!("the lease is lost, so the work has stopped"),
            }
        }
        Acquire::Refused(by) => println!("not now: {by}"),
    }
    Ok(())
}

/// Send the token with every write. The receiver refuses a lower one.
async fn work(token: u64) -> std::io::Result<()> {
    println!("the report is written under token {token}");
    Ok(())
}
