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
