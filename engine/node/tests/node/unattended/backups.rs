//! Backups by schedule.

use kit::Fleet;

use super::*;

#[tokio::test]
async fn failed_backup_is_a_fault_until_the_next_one_and_old_ones_leave() {
    let dir = tempfile::tempdir().unwrap();
    let (mut fleet, backups) = (Fleet::in_memory(dir.path()), dir.path().join("backups"));
    fleet.files[0]["backup"] = json!({"path": "../backups", "every_seconds": 1, "keep": 2});
    fs::write(&backups, "not a directory").unwrap();
    let mut node = fleet.start_all().await.remove(0);
    assert_eq!(node.config(&["apply", "-"], "name: Acme").await.0, 0);
    until_fault(&node, "backup_failing", "backups").await;
    fs::remove_file(&backups).unwrap();
    node.logged("scheduled_backup_taken", 3).await;
    assert_eq!(node.get("/health").await.unwrap().1["faults"], json!([]));
    // Without the flag and without `api.tls`, this signal stops a node.
    node.signal(Signal::HUP);
    assert_eq!(node.ended().await, Some(0));
    let kept = Vec::from_iter(
        fs::read_dir(&backups).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.extension().is_none()),
    );
    assert_eq!(kept.len(), 2);
    for backup in kept {
        assert_eq!(crewlet(&["backup", "--verify", text(&backup)]).await.0, 0);
    }
}

#[tokio::test]
async fn two_fleets_with_one_path_delete_only_their_own_backups() {
    let (dir, mut nodes) = (tempfile::tempdir().unwrap(), Vec::new());
    let backups = dir.path().join("backups");
    for (name, every_seconds, taken) in [("a", 3600, 1), ("b", 1, 3)] {
        let mut fleet = Fleet::new(&dir.path().join(name), 1);
        fleet.files[0]["backup"] = json!({"path": backups, "every_seconds": every_seconds, "keep": 1});
        let node = nodes.push_mut(fleet.start_all().await.remove(0));
        node.apply(&json!({"name": name})).await;
        node.logged("scheduled_backup_taken", taken).await;
    }
    let exist = |node: &kit::Node| {
        let log = node.read("log");
        let paths = log.lines().filter_map(|line| line.split_once("scheduled_backup_taken path="));
        Vec::from_iter(paths.take(2).map(|(_, path)| fs::exists(path).unwrap()))
    };
    assert_eq!([exist(&nodes[0]), exist(&nodes[1])], [vec![true], vec![false, false]]);
}

#[tokio::test]
async fn path_that_is_a_url_is_a_warning_and_a_lasting_fault() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::in_memory(dir.path());
    fleet.files[0]["backup"] = json!({"path": "s3://bucket/x", "every_seconds": 1});
    let node = fleet.start_all().await.remove(0);
    assert!(node.run(&["check", text(&fleet.write(0).unwrap())], "").await.contains("looks like a URL"));
    node.apply(&json!({"name": "Acme"})).await;
    node.logged("scheduled_backup_taken", 2).await;
    until_fault(&node, "backup_failing", "looks like a URL").await;
}
