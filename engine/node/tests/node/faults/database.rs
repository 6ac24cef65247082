//! A node whose own database fails.

use tokio::process::Command;

use super::*;

/// The node's file size limit is lowered, so that its database takes no write. Its broker keeps the old limit.
#[tokio::test]
async fn database_that_cannot_write_is_named_until_it_can() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = fleet(dir.path(), 1, 15).start(0, &[]);
    activate(&node).await;
    end(&mut node, Signal::KILL).await;
    // A process that ignores SIGXFSZ gets an error in its place. The limit would stop a log file too.
    let mut command = Command::new("sh");
    node.start_as(command.args(["-c", "trap '' XFSZ; exec \"$0\" \"$@\" >/dev/null 2>&1", crate::CREWLET])).unwrap();
    well(&node).await;
    let own = node.pid().unwrap();
    limit_files(own, Some(1));

    let provider = json!({"base_url": "http://127.0.0.1:1", "model": "m", "api_keys": ["k"]});
    let company = json!({"name": "Other", "providers": {"main": provider}, "roles": {"ada": {}}});
    let (exit, told) = node.config(&["apply", "-", "--force"], &company.to_string()).await;
    assert_ne!(exit, 0, "{told}");
    let fault = named(&node, "database").await;
    assert!(fault["detail"].as_str().unwrap().contains("I/O error"), "{fault}");
    assert_eq!(metric(&node, "crewlet_faults{kind=\"database\"}").await, "1");
    fleet_says(&node, "n1: database since").await;

    limit_files(own, None);
    well(&node).await;
}
