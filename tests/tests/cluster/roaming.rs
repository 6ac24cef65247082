//! A program that lists three servers, of which the one in use is cut off from the others.

use std::time::Duration;

use engine::Acquire;
use kit::{SOON, Wait};
use testbed::Cut;

use crate::with_own_links;

#[test]
fn program_leaves_a_server_that_is_cut_off() {
    with_own_links(3, 1, async |brokers, links| {
        let mut urls = brokers.cluster.access().exposed();
        for member in brokers.members() {
            let address = member.client_url().replace("nats://", "");
            let relay = links.relay("program", &format!("door of {}", member.name()), address.parse().unwrap());
            urls = urls.replace(&address, &relay.unwrap().to_string());
        }
        let other_doors = ["door of n2", "door of n3"].map(|door| Cut::closed(&[door]));
        links.cut(&other_doors);
        let connect = async || engine::connect(&urls).await.map_err(|error| error.to_string());
        let program = Wait::new(&brokers.env, SOON).get(connect).await;
        links.heal(&other_doors);

        links.cut(&[Cut::silent(&["n1"])]);
        let acquire = async || match program.acquire("lock:report", Duration::from_secs(30)).await {
            Ok(Acquire::Held(lease)) => Ok(lease),
            Ok(Acquire::Refused(refusal)) => Err(refusal.to_string()),
            Err(error) => Err(error.to_string()),
        };
        assert!(Wait::new(&brokers.env, SOON).every_ms(200).get(acquire).await.is_held());
        assert!(program.broadcast().losses() > 0);
    });
}
