//! Three workers take turns with one lock. Run it with `cargo run -p engine --example lock`.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), engine::Error> {
    // Starts a broker for this process only. To share one: `engine::connect("nats://127.0.0.1:4222")`.
    let coordination = engine::embedded().await?;
    tokio::try_join!(work(&coordination, "ada"), work(&coordination, "bob"), work(&coordination, "eve"))?;
    Ok(())
}

async fn work(coordination: &engine::Coordination, worker: &str) -> Result<(), engine::Error> {
    for _ in 0..2 {
        let lease = coordination.wait_for("lock:report", Duration::from_secs(30)).await?;
        tokio::select! {
            // Send the token with every write. The receiver refuses a lower one.
            () = async { println!("{worker} writes the report under token {}", lease.token()) } => {}
            // Resolves before another process can hold the lease, even if no broker answers.
            () = lease.lost() => eprintln!("{worker} has lost the lease, and stops"),
        }
        lease.release().await?;
    }
    Ok(())
}
