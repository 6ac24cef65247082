//! Announces a node, lists the nodes, and follows them. Run it with `cargo run -p engine --example membership`.

use engine::Acquire;
use serde_json::json;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let coordination = engine::embedded().node("n1").await?;
    let mut nodes = coordination.watch("node")?;
    println!("{} nodes at first", nodes.changed().await?.len());

    let Acquire::Held(presence) = coordination.announce(json!({"seats": 3})).await? else {
        return Err("another n1 is there".into());
    };
    for node in nodes.changed().await? {
        println!("{} came, and says {}", node.resource, node.meta.unwrap_or_default());
    }
    // The list is complete, or the call fails.
    println!("listed: {}", coordination.list("node").await?.len());

    presence.release().await?;
    println!("{} nodes in the end", nodes.changed().await?.len());
    Ok(())
}
