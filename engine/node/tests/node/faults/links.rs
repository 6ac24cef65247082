//! Members that run, and cannot reach each other.

use super::*;

/// A firewall between n2 and n3 drops their packets. Both still reach n1, and list their dead route.
#[tokio::test(flavor = "multi_thread")]
async fn missing_link_shows_in_the_fleet_and_keeps_the_third_member_from_stopping() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = fleet(dir.path(), 3, 45);
    let network = fleet.network();
    let nodes = fleet.start_all().await;
    activate(&nodes[0]).await;
    let may_stop = async || nodes[0].succeeds(&["ok-to-stop", "n1"], "").await;
    may_stop().await;
    fleet_says(&nodes[0], "1 more of 3 members may fail.").await;

    network.cut(&[Cut::silent(&["n2", "n3"])]);
    let is_refused = |exit, told: &str| {
        assert_ne!(exit, 0, "{told}");
        exit == 14 && told.contains("the members that stay cannot reach each other: n2 and n3")
    };
    nodes[0].until_told(&["ok-to-stop", "n1"], "", is_refused).await;
    assert_eq!(named(&nodes[1], "route_missing").await["subject"], "n3");
    assert_eq!(named(&nodes[2], "route_missing").await["subject"], "n2");
    let is_shown = |_, told: &str| told.contains(": route_missing n") && told.contains("0 more of 3 members may fail");
    nodes[0].until_told(&["fleet"], "", is_shown).await;

    network.heal_all();
    may_stop().await;
    for node in &nodes {
        well(node).await;
    }
}
