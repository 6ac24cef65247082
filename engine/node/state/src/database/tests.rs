use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use tempfile::TempDir;

use super::*;

struct Disk {
    env: Env,
    dir: TempDir,
}

impl Disk {
    fn new() -> Disk {
        Disk { env: Env::system(), dir: tempfile::tempdir().unwrap() }
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join("data/node.db")
    }

    async fn open(&self) -> Result<Database, Fault> {
        Database::open(&self.path(), self.env.clone()).await.map_err(|error| error.fault)
    }
}

/// Waits until the database is well, or is not.
async fn until(local: &Database, well: bool) -> Option<Fault> {
    let env = Env::system();
    let mut fault = local.0.fault.clone();
    let seen = env.within(env.now() + Duration::from_secs(30), fault.wait_for(|fault| fault.is_none() == well)).await;
    seen.expect("in time").unwrap().clone()
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_800_000_000 + second).unwrap()
}

fn revision(id: &str, second: i64, body: Vec<u8>) -> Revision {
    Revision {
        id: id.to_owned(),
        author: "ada".to_owned(),
        author_kind: "operator".to_owned(),
        source: "api".to_owned(),
        summary: format!("adds {id}"),
        parent: None,
        created_at: at(second) + SignedDuration::from_nanos(123),
        body: body.into(),
    }
}

fn event(id: &str, kind: &str, source: &str, second: i64) -> Event {
    let (kind, source, summary) = (kind.to_owned(), source.to_owned(), format!("event {id}"));
    let row = EventRow { id: id.to_owned(), kind, source, timestamp: at(second), failed: second % 2 == 0, summary };
    Event { row, payload: json!({ "id": id }) }
}

#[tokio::test]
async fn revision_put_again_keeps_its_first_author() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    let first = Revision { parent: Some("cfg-0".to_owned()), ..revision("cfg-1", 1, b"one".to_vec()) };
    local.put_revision(first.clone()).await.unwrap();
    local.put_revision(Revision { author: "eve".to_owned(), ..revision("cfg-1", 9, b"two".to_vec()) }).await.unwrap();
    assert_eq!(local.revision("cfg-1").await.unwrap(), Some(first.clone()));
    assert_eq!(local.revision("cfg-2").await.unwrap(), None);

    assert!(local.reseal_revision("cfg-1", "sealed".into()).await.unwrap());
    assert!(!local.reseal_revision("cfg-2", "sealed".into()).await.unwrap());
    assert_eq!(local.revision("cfg-1").await.unwrap(), Some(Revision { body: "sealed".into(), ..first }));
}

/// Past 9, 99 and 255, where sorting by text or one byte would fail.
#[tokio::test]
async fn revisions_are_paged_newest_first() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    for number in 1..=300 {
        local.put_revision(revision(&format!("cfg-{number}"), number, vec![0; 10])).await.unwrap();
    }
    let mut seen = Vec::new();
    for page in 0..4 {
        seen.extend(local.revisions(90, page * 90).await.unwrap().into_iter().map(|row| row.id));
    }
    assert_eq!(seen, (1..=300).rev().map(|number| format!("cfg-{number}")).collect::<Vec<_>>());
    assert_eq!(local.revisions(1, 0).await.unwrap()[0].created_at, revision("", 300, vec![]).created_at);
}

#[tokio::test]
async fn active_revision_survives_a_restart() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    assert_eq!((local.active().await.unwrap(), local.applied().await.unwrap()), (None, None));
    let active = Active { revision: "cfg-1".to_owned(), activated_at: at(5), epoch: Some(41) };
    let refused = local.set_active(&active).await.unwrap_err();
    assert_eq!(refused.fault, Fault::Refused("revision cfg-1 is not stored".to_owned()));
    assert_eq!(local.fault(), None, "the database is well");
    for id in ["cfg-1", "cfg-2"] {
        local.put_revision(revision(id, 1, vec![])).await.unwrap();
    }
    local.set_applied(&active).await.unwrap();
    let newer = Active { revision: "cfg-2".to_owned(), activated_at: at(6), epoch: None };
    local.set_active(&active).await.unwrap();
    assert!(!local.replace_active(None, &newer).await.unwrap());
    assert!(local.replace_active(Some(active.clone()), &newer).await.unwrap());
    local.close().await;
    assert_eq!(local.active().await.unwrap_err().fault, Fault::Closed);

    let local = disk.open().await.unwrap();
    assert_eq!(local.active().await.unwrap(), Some(newer));
    assert_eq!(local.applied().await.unwrap(), Some(active));
}

#[tokio::test]
async fn attempt_that_ended_with_the_process_is_counted() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    assert_eq!(local.begin_attempt(7).await.unwrap(), 0);
    local.end_attempt(7, false).await.unwrap();
    assert_eq!(local.begin_attempt(7).await.unwrap(), 0);
    assert_eq!(local.begin_attempt(7).await.unwrap(), 1);
    local.end_attempt(7, false).await.unwrap();
    assert_eq!(local.begin_attempt(7).await.unwrap(), 1);
    local.end_attempt(7, true).await.unwrap();
    assert_eq!(local.begin_attempt(7).await.unwrap(), 0, "a good apply forgives the earlier ones");
    assert_eq!(local.begin_attempt(8).await.unwrap(), 0, "each epoch has its own");
}

#[tokio::test]
async fn events_are_paged_by_their_last_id() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    for number in 0..30 {
        let (kind, source) = (["applied", "turn"][number % 2], ["n1", "n2", "n3"][number % 3]);
        // Three events share each second.
        let event = event(&format!("e{number:02}"), kind, source, number as i64 / 3);
        local.record_event(&event).await.unwrap();
        local.record_event(&event).await.unwrap();
    }
    let page = async |kind: Option<&str>, source: Option<&str>, before: Option<String>| {
        let query = EventQuery { kind: kind.map(Into::into), source: source.map(Into::into), before, limit: 4 };
        local.events(&query).await.unwrap().into_iter().map(|row| row.id).collect::<Vec<_>>()
    };
    let all = async |kind, source| {
        let (mut seen, mut before) = (Vec::new(), None);
        loop {
            let next = page(kind, source, before).await;
            let Some(last) = next.last() else { return seen };
            before = Some(last.clone());
            seen.extend(next);
            // An event that arrives late does not move the next page.
            local.record_event(&event("e99", "applied", "n1", 100)).await.unwrap();
        }
    };
    let expected = |wanted: &dyn Fn(usize) -> bool| {
        (0..30).rev().filter(|number| wanted(*number)).map(|number| format!("e{number:02}")).collect::<Vec<_>>()
    };
    assert_eq!(all(None, None).await, expected(&|_| true));
    assert_eq!(all(Some("turn"), None).await, expected(&|number| number % 2 == 1));
    assert_eq!(all(Some("turn"), Some("n1")).await, expected(&|number| number % 6 == 3));
    assert_eq!(all(None, Some("n2")).await, expected(&|number| number % 3 == 1));
    assert_eq!(local.event("e04").await.unwrap(), Some(event("e04", "applied", "n2", 1)));
    assert_eq!(local.event("e31").await.unwrap(), None);
}

#[tokio::test]
async fn skips_above_their_limit_are_deleted_and_displace_no_turn() {
    let disk = Disk::new();
    let (local, most) = (disk.open().await.unwrap(), records::SKIPS_MAX);
    let fill = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
                INSERT INTO events SELECT 't' || i, ?2, 'n1', i, 0, '', '{}' FROM n";
    local.write(move |db| Ok(db.execute(fill, (2 * most, TRIGGER_SKIPPED))?)).await.unwrap();
    // Every skip gets an odd row.
    for (number, kind) in (0..100).zip([TRIGGER_SKIPPED, TURN_ENDED].into_iter().cycle()) {
        local.record_event(&event(&format!("n{number}"), kind, "n1", number)).await.unwrap();
    }
    let count = "SELECT count(*) FROM events WHERE kind = ?1";
    let count = async |kind: &'static str| {
        local.read(move |db| Ok(db.query_row(count, [kind], |row| row.get::<_, u32>(0))?)).await.unwrap()
    };
    assert_eq!((count(TRIGGER_SKIPPED).await, count(TURN_ENDED).await), (most, 50));
}

#[tokio::test]
async fn turns_above_their_limit_are_deleted_and_no_other_event() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    local.record_event(&event("e1", "applied", "n1", 0)).await.unwrap();
    let fill = "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
                INSERT INTO events SELECT 't' || i, ?2, 'n1', i, 0, '', '{}' FROM n";
    local.write(move |db| Ok(db.execute(fill, (2 * TURNS_MAX, TURN_ENDED))?)).await.unwrap();
    for number in 0..100 {
        local.record_event(&event(&format!("n{number}"), TURN_ENDED, "n1", number)).await.unwrap();
    }
    let count = "SELECT count(*) FROM events WHERE kind = ?1";
    let turns = local.read(move |db| Ok(db.query_row(count, [TURN_ENDED], |row| row.get::<_, u32>(0))?)).await.unwrap();
    assert!((TURNS_MAX..TURNS_MAX + 100).contains(&turns), "{turns}");
    let others = EventQuery { kind: Some("applied".to_owned()), limit: 4, ..EventQuery::default() };
    assert_eq!(local.events(&others).await.unwrap().len(), 1);
}

#[tokio::test]
async fn sweep_deletes_what_is_older_and_returns_its_room() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    for number in 0..1200 {
        let payload = json!("x".repeat(2000));
        let event = Event { payload, ..event(&format!("e{number}"), "turn", "n1", number) };
        local.record_event(&event).await.unwrap();
    }
    let run = |id: &str, second| {
        let (id, schedule, seat) = (id.to_owned(), "standup".to_owned(), "ada".to_owned());
        ScheduledRun { id, schedule, seat, due_at: at(second), fired_at: at(second + 1) }
    };
    for run in [run("old", 0), run("new", 1150)] {
        local.record_run(&run).await.unwrap();
        local.record_run(&run).await.unwrap();
    }
    let pages = async || local.read(|db| Ok(db.query_row("PRAGMA page_count", (), |row| row.get::<_, u32>(0))?)).await;
    let full = pages().await.unwrap();
    assert_eq!(local.sweep(at(1100)).await.unwrap(), 1101);
    assert_eq!(local.events(&EventQuery { limit: 1000, ..EventQuery::default() }).await.unwrap().len(), 100);
    assert_eq!(local.runs(10).await.unwrap(), [run("new", 1150)]);
    assert!(pages().await.unwrap() < full / 4);
    assert_eq!(local.sweep(at(1100)).await.unwrap(), 0);
}

#[tokio::test]
async fn bootstrap_secrets_are_listed_by_name() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    let secret = |name: &str, sealed: &'static str| {
        let (name, author) = (name.to_owned(), "root".to_owned());
        BootstrapSecret { name, author, updated_at: at(1), sealed: sealed.into() }
    };
    for secret in [secret("B", "b"), secret("A", "old"), secret("A", "a")] {
        local.put_secret(secret).await.unwrap();
    }
    assert_eq!(local.secrets().await.unwrap(), [secret("A", "a"), secret("B", "b")]);
    assert!(local.delete_secret("A").await.unwrap());
    assert!(!local.delete_secret("A").await.unwrap());
    assert_eq!(local.secrets().await.unwrap(), [secret("B", "b")]);
}

/// SQLite reports a page limit as it reports a full disk.
#[tokio::test]
async fn full_disk_stores_nothing_and_heals() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    local.read(|db| Ok(db.execute_batch("PRAGMA max_page_count = 30")?)).await.unwrap();
    let large = revision("cfg-1", 1, vec![7; 200_000]);
    assert_eq!(local.put_revision(large.clone()).await.unwrap_err().fault, Fault::Full);
    assert_eq!(local.fault(), Some(Fault::Full));
    assert_eq!(local.revision("cfg-1").await.unwrap(), None, "reads go on");

    local.read(|db| Ok(db.execute_batch("PRAGMA max_page_count = 1000000")?)).await.unwrap();
    assert_eq!(until(&local, true).await, None);
    local.put_revision(large.clone()).await.unwrap();
    assert_eq!(local.revision("cfg-1").await.unwrap(), Some(large));
}

#[tokio::test]
async fn read_only_file_is_named_and_heals() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    local.read(|db| Ok(db.execute_batch("PRAGMA query_only = ON")?)).await.unwrap();
    assert_eq!(local.record_event(&event("e1", "turn", "n1", 1)).await.unwrap_err().fault, Fault::ReadOnly);
    (local.0.send)(Message::Call(Box::new(Owner::heal)));
    assert_eq!(local.revisions(9, 0).await.unwrap(), [], "reads go on, also after an attempt to heal");
    assert_eq!(local.fault(), Some(Fault::ReadOnly));
    local.read(|db| Ok(db.execute_batch("PRAGMA query_only = OFF")?)).await.unwrap();
    until(&local, true).await;
    local.record_event(&event("e1", "turn", "n1", 1)).await.unwrap();

    let nowhere = Database::open("/proc/sys/node.db".as_ref(), disk.env.clone()).await.map(drop).unwrap_err();
    assert!(nowhere.to_string().starts_with("node database /proc/sys/node.db: "), "{nowhere}");
}

#[tokio::test]
async fn damaged_file_is_refused_at_start() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    for number in 0..50 {
        local.put_revision(revision(&format!("cfg-{number}"), number, vec![7; 3000])).await.unwrap();
    }
    local.close().await;
    let sound = fs::read(disk.path()).unwrap();

    let mut damaged = sound.clone();
    let middle = damaged.len() / 2;
    damaged[middle..].fill(0xff);
    for damaged in [damaged, b"not a database at all".repeat(1000)] {
        fs::write(disk.path(), damaged).unwrap();
        let fault = disk.open().await.map(drop).unwrap_err();
        assert!(matches!(&fault, Fault::Corrupt(_)) && fault.to_string().contains("Move it away"), "{fault}");
    }
    fs::write(disk.path(), sound).unwrap();
    assert_eq!(disk.open().await.unwrap().revisions(100, 0).await.unwrap().len(), 50);
}

#[tokio::test]
async fn database_damaged_while_open_heals_once_the_file_is_moved_away() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    local.put_revision(revision("cfg-1", 1, vec![7; 3000])).await.unwrap();
    // A closed file has no write-ahead log, which would repair the damage.
    local.close().await;
    let local = disk.open().await.unwrap();
    fs::write(disk.path(), b"not a database at all".repeat(10_000)).unwrap();
    // As SQLite reports it when it next reads a page.
    let found = || Fault::Corrupt("database disk image is malformed".to_owned());
    local.read(move |_| Err::<(), _>(found())).await.unwrap_err();
    assert_eq!(local.fault(), Some(found()));
    let written = local.write(|_| Ok(())).await;
    assert!(matches!(local.fault(), Some(Fault::Corrupt(_))), "a write ended the fault: {written:?}");
    let mut fault = local.0.fault.clone();
    let opened_again = |fault: &Option<Fault>| matches!(fault, Some(Fault::Corrupt(_))) && *fault != Some(found());
    fault.wait_for(opened_again).await.unwrap();
    assert!(matches!(local.active().await.unwrap_err().fault, Fault::Corrupt(_)));

    fs::rename(disk.path(), disk.dir.path().join("damaged.db")).unwrap();
    until(&local, true).await;
    assert_eq!(local.revisions(10, 0).await.unwrap(), []);
    local.put_revision(revision("cfg-2", 2, vec![])).await.unwrap();
}

#[tokio::test]
async fn second_process_is_refused_with_the_id_of_the_first() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    let holder = std::process::id().to_string();
    assert_eq!(disk.open().await.map(drop).unwrap_err(), Fault::InUse { holder });
    local.close().await;
    disk.open().await.unwrap();
}

/// Writes a file of the first version with one event, and then runs `more` on it.
fn write_first_version(disk: &Disk, more: &str) {
    fs::create_dir_all(disk.path().parent().unwrap()).unwrap();
    let db = rusqlite::Connection::open(disk.path()).unwrap();
    db.execute_batch(include_str!("schema/1.sql")).unwrap();
    db.execute_batch("PRAGMA user_version = 1; INSERT INTO events VALUES ('e1', 'applied', 'n1', 1, 0, '', '{}')")
        .unwrap();
    db.execute_batch(more).unwrap();
}

async fn schema_version(local: &Database) -> u32 {
    local.read(|db| Ok(db.query_row("PRAGMA user_version", (), |row| row.get(0))?)).await.unwrap()
}

#[tokio::test]
async fn first_version_without_the_later_tables_gets_them_and_keeps_its_events() {
    let disk = Disk::new();
    write_first_version(&disk, "");
    let local = disk.open().await.unwrap();
    assert_eq!(schema_version(&local).await, 2);
    assert_eq!(local.shared_after(None, usize::MAX).await.unwrap().events[0].row.id, "e1");
    local.write_batch("b".to_owned(), vec![event("e2", "applied", "n2", 2)]).await.unwrap();
    assert_eq!(local.unsettled().await.unwrap(), ["b"]);
}

#[tokio::test]
async fn first_version_with_the_later_tables_keeps_their_rows_and_its_cursors() {
    let disk = Disk::new();
    let rows = "
        INSERT INTO outbox VALUES ('e2', 'applied', 'n1', 2, 0, '', '{}', 'sent');
        INSERT INTO unsettled VALUES ('e3', 'applied', 'n2', 3, 0, '', '{}', 'taken');
        INSERT INTO keepers VALUES ('n3', 4);
        INSERT INTO fetched VALUES ('n4', 5, 'a cursor');
        INSERT INTO openings VALUES (7, 0);";
    write_first_version(&disk, &[include_str!("schema/2.sql"), rows].concat());
    let local = disk.open().await.unwrap();
    assert_eq!(schema_version(&local).await, 2);
    let batch = local.next_batch("fresh".to_owned(), usize::MAX).await.unwrap().unwrap();
    assert_eq!((&*batch.id, &*batch.events[0].row.id), ("sent", "e2"));
    assert_eq!(local.unsettled().await.unwrap(), ["taken"]);
    assert_eq!(local.keepers().await.unwrap(), ["n3"]);
    assert_eq!(local.fetched().await.unwrap()["n4"], "a cursor");
    let page = local.events_after(Some(Cursor { opening: 7, row: 0 })).await.unwrap();
    assert_eq!((page.gap, &*page.events[0].1.id), (None, "e1"));
}

#[tokio::test]
async fn database_of_a_newer_build_is_refused() {
    let disk = Disk::new();
    let local = disk.open().await.unwrap();
    local.write(|db| Ok(db.execute_batch("PRAGMA user_version = 99")?)).await.unwrap();
    local.close().await;
    assert_eq!(disk.open().await.map(drop).unwrap_err(), Fault::Newer);
}
