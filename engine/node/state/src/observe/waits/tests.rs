use std::io;
use std::time::Duration;

use engine::broadcast::Broadcast;
use engine::tasks;

use super::causes::{LOGGED_MAX, REMEMBERED};
use super::*;

/// The log of this thread.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn start() -> (Log, impl Sized) {
        // With one subscriber in the process, the first thread that reaches a log line can disable it for all threads.
        let second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        (log, (tracing::subscriber::set_default(subscriber), second))
    }

    fn lines(&self) -> Vec<String> {
        String::from_utf8_lossy(&self.0.lock()).lines().map(str::to_owned).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn many_seats_and_attempts_with_one_fault_make_one_group_and_one_log_line() {
    let (waits, (log, _logging)) = (Waits::new(Env::seeded(1)), Log::start());
    let attempt = |nth: u64| {
        for seat in (0..10_000).map(|seat| format!("seat-{seat}")) {
            let id = waits.env.random();
            let why = format!("{seat}: 404: no such model; try in {nth}.{:03} s (req_{id:016x})", id % 1000);
            waits.set(&seat, Reason::Configuration, &why);
        }
    };
    attempt(1);
    let (first, changes, since) = (waits.groups(), waits.changes(), waits.of("seat-7").unwrap().since);
    waits.env.sleep(2 * REMEMBERED).await;
    attempt(2);
    assert_eq!((first.len(), first[0].count, first[0].seats.len()), (1, 10_000, 5));
    assert_eq!(waits.groups(), first);
    assert!(!changes.has_changed().unwrap(), "the presence is not written again");
    let wait = waits.of("seat-7").unwrap();
    assert!(wait.why.starts_with("seat-7: 404: no such model; try in 2.") && wait.since == since);
    let lines = log.lines();
    assert!(lines.len() == 1 && lines[0].contains("ERROR") && lines[0].contains("no such model"), "{lines:?}");

    waits.set("seat-7", Reason::Configuration, "seat-7: 405: no such model; try in 2.000 s");
    assert_eq!((waits.groups().len(), log.lines().len()), (2, 2), "another status is another cause");
    assert_eq!(waits.counts(), [(Reason::Configuration, 10_000)].into());
}

#[tokio::test(start_paused = true)]
async fn cause_that_comes_and_goes_is_logged_again_only_after_a_quiet_time() {
    let (waits, (log, _logging)) = (Waits::new(Env::seeded(1)), Log::start());
    for _ in 0..10 {
        waits.set("ada", Reason::Outage, "503");
        waits.env.sleep(REMEMBERED / 4).await;
        waits.clear("ada");
    }
    assert!(waits.groups().is_empty() && waits.counts().is_empty());
    assert_eq!(log.lines().len(), 1);
    waits.env.sleep(REMEMBERED).await;
    waits.set("ada", Reason::Outage, "503");
    let lines = log.lines();
    assert!(lines.len() == 2 && lines[1].contains("WARN"), "{lines:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cause_for_each_seat_keeps_presence_and_log_small_and_counts_every_seat() {
    let (waits, (log, _logging)) = (Waits::new(Env::seeded(1)), Log::start());
    for seat in 0..1000 {
        let reason = if seat % 2 == 0 { Reason::Tools } else { Reason::Keys };
        waits.set(&format!("s{seat}"), reason, &format!("server x{seat} {}", "failed ".repeat(200)));
    }
    let groups = waits.groups();
    let counts: Vec<_> = groups.iter().map(|group| (group.wait.reason, group.count)).collect();
    assert_eq!(counts[4..], [(Reason::Keys, 1), (Reason::Keys, 495), (Reason::Tools, 500)]);
    assert!(serde_json::to_vec(&groups).unwrap().len() < 4000);
    assert_eq!(log.lines().len(), 2 * LOGGED_MAX);
}

#[tokio::test(start_paused = true)]
async fn turn_without_a_fault_does_not_change_the_presence() {
    let waits = Waits::new(Env::seeded(1));
    let changes = waits.changes();
    waits.run("ada", vec!["m1".to_owned()]);
    waits.clear("ada");
    waits.run("ada", Vec::new());
    assert!(!changes.has_changed().unwrap());
}

#[tokio::test(start_paused = true)]
async fn only_the_holder_answers_and_silence_is_unknown() {
    let (env, broadcast) = (Env::seeded(1), Broadcast::memory());
    let (holder, other) = (Waits::new(env.clone()), Waits::new(env.clone()));
    holder.set("ada", Reason::Budget, "spent");
    holder.run("ada", vec!["m1".to_owned()]);
    let _answering = [("n2", other), ("n1", holder.clone())].map(|(node, waits)| {
        tasks::spawn(holder::answer(waits, broadcast.clone(), node.to_owned(), || Some("full".to_owned())))
    });
    env.sleep(Duration::from_millis(1)).await;
    let work = holder::ask(&env, &broadcast, "n1", "ada").await.unwrap();
    assert_eq!((work.running, work.wait), (vec!["m1".to_owned()], holder.of("ada")));
    assert_eq!(work.held_back.as_deref(), Some("full"));
    assert_eq!(holder::ask(&env, &broadcast, "n3", "ada").await, None);
}
