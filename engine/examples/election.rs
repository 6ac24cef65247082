//! Elects a leader, and follows its address. Run it with `cargo run -p engine --example election`.

use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), engine::Error> {
    let coordination = engine::embedded().node("n1").await?;
    let mut observer = coordination.observe("leader:api")?;
    assert_eq!(observer.next().await?, None);

    // Waits behind the leader and the earlier candidates.
    let lease = coordination.campaign("leader:api", Duration::from_secs(15), "10.0.0.1:80").await?;
    lease.proclaim("10.0.0.1:443").await?;
    // A real leader serves here, until `lease.lost()` resolves.
    lease.release().await?;

    // Any process can observe. It sees both addresses, and then no leader.
    while let Some(leader) = observer.next().await? {
        println!("{} leads under token {} at {:?}", leader.holder, leader.token, leader.value);
    }
    Ok(())
}
