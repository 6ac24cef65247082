//! What the nodes of a fleet do together: channels, the valve, integrations, custody, and leases for HTTP clients.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

#[path = "together/channels.rs"]
mod channels;
#[path = "together/custody.rs"]
mod custody;
#[path = "together/examples.rs"]
mod examples;
#[path = "together/http_leases.rs"]
mod http_leases;
#[path = "together/integrations.rs"]
mod integrations;
#[path = "together/lock.rs"]
mod lock;
#[allow(dead_code, reason = "the turns' own tests use the rest")]
#[path = "../src/turn/tests/provider.rs"]
mod provider;
#[path = "together/race.rs"]
mod race;
#[path = "together/relay.rs"]
mod relay;
#[path = "together/roles.rs"]
mod roles;
mod support;
#[path = "together/tenures.rs"]
mod tenures;
#[path = "together/texts.rs"]
mod texts;
#[path = "together/valve.rs"]
mod valve;

use std::time::Duration;

use self::support::{Node, ROUTED};

/// Tries until `attempt` succeeds. A failure shows its last error and the node's log.
async fn eventually<T>(node: &Node, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> T {
    let by = node.env.now() + ROUTED;
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(error) => assert!(node.env.now() < by, "not in time: {error}\n{}", node.read("log")),
        }
        node.env.sleep(Duration::from_millis(100)).await;
    }
}
