//! An operator puts back a copy of the brokers' directories.

use super::*;

fn copy(from: &Path, to: &Path) {
    let _absent = fs::remove_dir_all(to);
    assert!(std::process::Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

async fn stop_all(nodes: &mut [Node]) {
    nodes.iter().for_each(|node| node.signal(Signal::INT));
    for node in nodes {
        node.ended().await;
    }
}

async fn put_back_twice(members: usize) {
    let dir = tempfile::tempdir().unwrap();
    let (live, kept) = (dir.path().join("live"), dir.path().join("kept"));
    let fleet = Fleet::new(&live, members);
    let mut nodes = fleet.start_all().await;
    configure(&nodes[0], "Acme", "http://127.0.0.1:1").await;
    let mut token = seat_token(&nodes[0], "alpha").await;
    stop_all(&mut nodes).await;
    copy(&live, &kept);

    let mut issued = 0;
    for round in 0..3 {
        if round > 0 {
            copy(&kept, &live);
            for (index, node) in nodes.iter().enumerate() {
                node.must(&["restore", "--cold", text(&fleet.home(index).join("node.yaml"))], "").await;
            }
        }
        nodes = fleet.start_all().await;
        let (before, began) = (token, epoch(&nodes[0]).await);
        token = seat_token(&nodes[0], "alpha").await;
        assert!(round == 0 || (token > before && began > issued), "{token} after {before}, {began} after {issued}");
        let raises: usize = nodes.iter().map(|node| node.read("log").matches("restore_finished").count()).sum();
        assert_eq!(raises, usize::from(round > 0), "the floors are set once for all nodes");
        assert!(nodes.iter().all(|node| !node.home.join("node.db.restored").exists()));
        until(&nodes[0], "/config", |company| company.to_string().contains("Acme").then_some(())).await;
        nodes[0].must(&["config", "reload", "--wait"], "").await;
        issued = epoch(&nodes[0]).await;
        stop_all(&mut nodes).await;
    }
}

/// A stopped node's directory is copied. The node goes on, and the copy is put back twice while no node runs.
#[tokio::test(flavor = "multi_thread")]
async fn cold_copy_put_back_with_no_node_running_repeats_no_token_or_epoch() {
    put_back_twice(1).await;
}

/// The same with the directories of three members.
#[tokio::test(flavor = "multi_thread")]
async fn cold_copy_of_three_members_repeats_no_token_or_epoch() {
    put_back_twice(3).await;
}

/// A node died after the lift had purged the configuration. Another node, without a note, finds its marker.
#[tokio::test(flavor = "multi_thread")]
async fn floors_that_a_dead_node_began_are_finished_by_the_next_one() {
    use coordproto::key::Key;
    use coordproto::listing::PageCursor;
    use engine::store::{WriteContent, bulk};
    use nodeproto::backup::marker::{self, Marker, Phase};

    let dir = tempfile::tempdir().unwrap();
    let mut fleet = External::start(dir.path()).await;
    configure(&fleet.node, "Acme", "http://127.0.0.1:1").await;
    fleet.node.stop().await;
    let before = fleet.store.config().target().await.unwrap().unwrap();
    let bucket = |name: &str| &fleet.store.buckets().iter().find(|(slot, _)| slot.name == name).unwrap().1;
    let (records, _) = bulk::page(bucket("config"), PageCursor::default()).await.unwrap();
    let aside = records.into_iter().filter_map(|(key, version)| {
        Some((Key::parse(&format!("restore.config.{key}")).unwrap(), WriteContent::Value(version.value?)))
    });
    let mut dead = Marker::default();
    // The clock alone gives no token above this floor.
    (dead.run, dead.phase, dead.floor) = (1, Phase::Filling, 1 << 52);
    let writes: Vec<_> = aside.chain([(marker::key(), WriteContent::Value(dead.encode()))]).collect();
    bulk::fill(bucket("objects"), &writes, bucket("objects").deadline()).await.unwrap();
    bulk::empty(bucket("config"), dead.floor, bucket("config").deadline()).await.unwrap();

    let node = fleet.files.start(0, &[]);
    assert!(epoch(&node).await > dead.floor);
    let after = fleet.store.config().target().await.unwrap().unwrap();
    assert!(after.revision == before.revision && !node.read("log").contains("local_revision_published"));
    assert!(token(&fleet.store, "lock:a").await > dead.floor);
}
