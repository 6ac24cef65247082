//! What a node logs when its renewals stay unanswered.

use super::*;

#[tokio::test(start_paused = true)]
async fn late_renewals_are_logged_once_for_all_seats() {
    let log = tempfile::NamedTempFile::new().unwrap();
    // With one subscriber in the process, the first thread that reaches a log line can disable it for all threads.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(Arc::new(log.reopen().unwrap())).finish();
    let _logging = tracing::subscriber::set_default(subscriber);
    let lines = || {
        let text = std::fs::read_to_string(log.path()).unwrap();
        text.lines()
            .filter_map(|line| Some(line.split_once("seat_heartbeat_unavailable ")?.1.to_owned()))
            .collect::<Vec<_>>()
    };
    let fleet = Fleet::new(3);
    let n1 = fleet.start("n1").await;
    fleet.shared(&[("n1", 3)], SWEEP).await;
    fleet.env.sleep(TTL).await;
    assert_eq!(lines(), Vec::<String>::new());
    n1.cut(true);
    fleet.shared(&[], 2 * TTL).await;
    assert_eq!(lines(), ["seats=3"]);
}
