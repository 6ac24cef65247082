//! Reads what the engine has counted, and prints it for Prometheus. Run it with `cargo run -p engine --example metrics`.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), engine::Error> {
    let coordination = engine::embedded().await?;
    let lease = coordination.wait_for("lock:report", Duration::from_secs(30)).await?;

    let metrics = coordination.metrics();
    assert_eq!(metrics.leases_held("lock"), Some(1));
    assert_eq!(metrics.operations("lease_claim").map(|claims| claims.yes()), Some(1));
    // Serve this text at /metrics, with the content type `text/plain; version=0.0.4`.
    print!("{}", metrics.prometheus());

    lease.release().await?;
    Ok(())
}
