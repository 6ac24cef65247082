//! What a cursor proves after a restart, a sweep and a restore.

use std::fs;
use std::path::Path;
use std::time::Duration;

use engine::env::Env;
use jiff::Timestamp;

use super::*;
use crate::database::file;

async fn open(path: &Path) -> Database {
    Database::open(path, Env::seeded(1)).await.unwrap()
}

/// Stores events whose ids are their times in seconds.
async fn store(local: &Database, times: impl IntoIterator<Item = i64>) {
    let times = Vec::from_iter(times);
    let insert = "INSERT INTO events VALUES (?1, 'kind', 'n1', ?1 * 1000000000, 0, '', '{}') ON CONFLICT DO NOTHING";
    local.write(move |db| Ok(times.iter().try_for_each(|at| db.execute(insert, [at]).map(drop))?)).await.unwrap();
}

async fn end(local: &Database) -> Cursor {
    local.events_after(None).await.unwrap().start
}

async fn after(local: &Database, cursor: Cursor) -> (Option<Gap>, Vec<i64>) {
    let page = local.events_after(Cursor::parse(&cursor.to_string())).await.unwrap();
    (page.gap, page.events.iter().map(|(_, row)| row.timestamp.as_second()).collect())
}

async fn sweep(local: &Database, before: i64) {
    local.sweep(Timestamp::from_second(before).unwrap()).await.unwrap();
}

#[tokio::test]
async fn cursor_reads_pages_in_the_stored_order_and_each_event_once() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(&dir.path().join("a")).await;
    let empty = end(&local).await;
    store(&local, (1..=401).rev().chain([7, 0])).await;
    assert_eq!(after(&local, empty).await, (None, Vec::from_iter((2..=401).rev())));
    let page = local.events_after(Some(empty)).await.unwrap();
    assert!(page.has_more);
    assert_eq!(after(&local, page.events[399].0).await, (None, vec![1, 0]));
    assert_eq!(after(&local, end(&local).await).await, (None, vec![]));
}

#[tokio::test]
async fn cursor_has_a_gap_only_if_a_sweep_deleted_events_after_it() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(&dir.path().join("a")).await;
    store(&local, [10]).await;
    let cursor = end(&local).await;
    store(&local, [30, 20, 40]).await;
    sweep(&local, 15).await;
    assert_eq!(after(&local, cursor).await, (None, vec![30, 20, 40]));
    sweep(&local, 25).await;
    assert_eq!(after(&local, cursor).await, (Some(Gap::Deleted), vec![30, 40]));
}

#[tokio::test]
async fn cursor_has_a_gap_when_the_number_of_a_swept_event_is_given_again() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(&dir.path().join("a")).await;
    store(&local, [30, 10]).await;
    let cursor = end(&local).await;
    sweep(&local, 15).await;
    let fresh = end(&local).await;
    store(&local, [40]).await;
    assert_eq!(after(&local, cursor).await, (Some(Gap::Unknown), vec![]));
    assert_eq!(after(&local, fresh).await, (None, vec![40]));
}

#[tokio::test]
async fn cursor_in_a_copy_is_valid_up_to_the_copy_and_in_no_other_log() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let local = open(&path("a")).await;
    store(&local, [1]).await;
    let early = end(&local).await;
    // A snapshot of the disk, while the node runs.
    for suffix in ["", "-wal"] {
        fs::copy(path(&format!("a{suffix}")), path(&format!("copy{suffix}"))).unwrap();
    }
    store(&local, [2, 3]).await;
    let late = end(&local).await;

    let (restored, other) = (open(&path("copy")).await, open(&path("other")).await);
    store(&restored, [4, 3, 2]).await;
    store(&other, [1, 2, 3]).await;
    assert_eq!(after(&restored, early).await, (None, vec![4, 3, 2]));
    assert_eq!(after(&restored, late).await, (Some(Gap::Restored), vec![]));
    assert_eq!(after(&other, late).await, (Some(Gap::Unknown), vec![]));
    assert_eq!(after(&local, Cursor { row: i64::MAX, ..late }).await, (Some(Gap::Restored), vec![]));
}

#[tokio::test]
async fn arrivals_signal_a_sweep_a_fault_and_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let local = open(&dir.path().join("a")).await;
    store(&local, [10]).await;
    let mut arrivals = local.arrivals();
    sweep(&local, 15).await;
    assert!(arrivals.has_changed().unwrap(), "the sweep has ended every cursor");

    arrivals.mark_unchanged();
    local.read(|_| Err::<(), _>(Fault::Full)).await.unwrap_err();
    assert!(arrivals.has_changed().unwrap(), "the fault has begun");
    // The database may have healed by itself meanwhile.
    arrivals.mark_unchanged();
    let was_faulty = local.fault().is_some();
    local.write(|_| Ok(())).await.unwrap();
    assert!(!was_faulty || arrivals.has_changed().unwrap(), "the fault has ended");
}

#[tokio::test]
async fn file_with_damaged_events_or_openings_opens_and_gives_no_cursor() {
    for table in ["events", "openings"] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let local = open(&path).await;
        store(&local, [1]).await;
        let cursor = end(&local).await;
        let root = "SELECT (rootpage - 1) * page_size FROM sqlite_schema, pragma_page_size WHERE name = ?1";
        let root = local.read(move |db| Ok(db.query_row(root, [table], |row| row.get::<_, u32>(0))?)).await.unwrap();
        local.close().await;
        let mut bytes = fs::read(&path).unwrap();
        bytes[root as usize..][..100].fill(0xff);
        fs::write(&path, bytes).unwrap();

        let local = open(&path).await;
        assert_eq!(local.active().await.unwrap(), None, "{table}");
        assert!(matches!(local.events_after(Some(cursor)).await.unwrap_err().fault, Fault::Corrupt(_)), "{table}");
    }
}

#[tokio::test]
async fn reader_that_keeps_failing_lets_the_database_heal() {
    let (dir, env) = (tempfile::tempdir().unwrap(), Env::system());
    let local = Database::open(&dir.path().join("a"), env.clone()).await.unwrap();
    let (opened, by) = (end(&local).await, env.now() + Duration::from_secs(60));
    // An attempt to heal opens the file again, which changes the cursor.
    while end(&local).await == opened {
        assert!(env.now() < by, "the failures put off each attempt");
        local.read(|_| Err::<(), _>(Fault::Corrupt("a page".to_owned()))).await.unwrap_err();
        env.sleep(Duration::from_millis(100)).await;
    }
}

#[test]
fn cursor_outlives_its_limit_of_openings() {
    let mut db = file::open(Path::new(""), file::Check::Start).unwrap();
    let cursor = page(&db.transaction().unwrap(), None).unwrap().start;
    for opening in 1..=101 {
        note_opening(&mut db).unwrap();
        let gap = page(&db.transaction().unwrap(), Some(cursor)).unwrap().gap;
        assert_eq!(gap, (opening > 100).then_some(Gap::Unknown), "{opening}");
    }
}

#[test]
fn cursor_text_is_read_back_and_no_other() {
    for cursor in [Cursor { opening: -1, row: 0 }, Cursor { opening: 7, row: i64::MAX }] {
        assert_eq!(Cursor::parse(&cursor.to_string()), Some(cursor));
    }
    for text in ["", "7", "evt-1", "7--1", "7-x", "7-99999999999999999999"] {
        assert_eq!(Cursor::parse(text), None, "{text}");
    }
}
