//! Nodes on one store in memory, on a clock that runs only while they wait. This file tests the way of a batch.

mod missed;
mod reader;

use std::time::Duration;

use crewlet_state::database::{Event, EventQuery, EventRow, OUTBOX_MAX, TRIGGER_SKIPPED, TURN_ENDED};
use crewlet_state::observe::faults::Faults;
use crewlet_state::seal::Keyring;
use engine::store::faulty::{BucketVerb, Fault};
use engine::tasks::{self, Task};
use jiff::{SignedDuration, Timestamp};
use nodeproto::events::{Question, Reply};
use nodeproto::fault::Kind;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::peers::{BATCH_BYTES_MAX, fit, subject};
use super::publisher::{BATCHES_APART, FLUSH_WITHIN};
use super::{CUSTODY, CatchUp, EVENTS, Events, Handle, to_wire};
use crate::testing::{self};

/// Longer than every back-off.
const SETTLED: Duration = Duration::from_secs(60);

const SHARED: &str = "config_revision_applied";

type Fleet = testing::Fleet<Keepers>;

struct Keepers {
    keyring: Keyring,
}

/// A node that is in the list of nodes.
struct Node {
    events: Events,
    faults: Faults,
    has_role: bool,
    present: watch::Sender<bool>,
    running: Option<(Handle, Task<()>)>,
    presence: testing::Held,
}

impl Fleet {
    fn new() -> Fleet {
        testing::fleet(7)
            .with_part(Keepers { keyring: Keyring::new(&[crewlet_state::seal::generate().unwrap()], None).unwrap() })
    }

    async fn node(&self, name: &str, has_role: bool) -> Node {
        let mut node = self.silent(name, has_role).await;
        node.start();
        self.env.sleep(Duration::from_millis(10)).await;
        node
    }

    /// A node that answers nothing until its start. Its database stays when it ends.
    async fn silent(&self, name: &str, has_role: bool) -> Node {
        let roles = if has_role { ["data"] } else { ["seats"] };
        let (env, node) = (self.env.clone(), name.to_owned());
        let store = self.join(name).await;
        let (presence, local) =
            (testing::announce(&store, json!({"roles": roles})).await, self.database(&env, name).await);
        let events = Events { env: env.clone(), node, fleet_store: store, local, keyring: self.keyring.clone() };
        Node { events, faults: Faults::new(env), has_role, present: watch::Sender::new(false), running: None, presence }
    }

    /// Gives every request to the bucket of the claims this fault.
    fn claims(&self, fault: Fault) {
        self.store.choose(move |call| if call.bucket.ends_with("custody") { fault } else { Fault::None });
    }
}

impl Node {
    fn start(&mut self) {
        let handle = super::start(self.events.clone(), self.has_role, self.faults.clone(), self.present.subscribe());
        let catch_up = CatchUp::new(self.events.clone());
        self.running = Some((handle, tasks::spawn(async move { catch_up.run(|| Duration::from_secs(15)).await })));
    }

    /// Ends without a last batch.
    async fn crash(self) {
        drop(self.running);
        let _released = self.presence.release().await.unwrap();
        self.events.local.close().await;
    }

    async fn record(&self, kind: &str, number: u32) {
        self.events.local.record_event(&event(kind, &self.events.node, number)).await.unwrap();
    }

    async fn fill(&self, events: Vec<Event>) {
        let Events { env, local, .. } = &self.events;
        local.store_fetched(events, "a former peer".to_owned(), String::new(), env.wall()).await.unwrap();
    }

    /// The numbers of the events in its log, the oldest first.
    async fn log(&self) -> Vec<u32> {
        let (mut all, mut query) = (Vec::new(), newest());
        loop {
            let rows = self.events.local.events(&query).await.unwrap();
            let Some(last) = rows.last() else { return all.into_iter().rev().collect() };
            query.before = Some(last.id.clone());
            all.extend(numbers(&rows));
        }
    }

    /// The numbers of the newest events in any of its tables.
    async fn held(&self) -> Vec<u32> {
        numbers(&self.events.local.held_events(&newest(), None).await.unwrap())
    }

    async fn claims(&self) -> Vec<String> {
        let claims = self.events.fleet_store.custody().list().await.unwrap();
        claims.into_iter().map(|row| row.record.node).collect()
    }

    async fn offer(&self, node: &str, events: &[Event]) -> Result<Reply, String> {
        let question = Question::Take { batch: "b".to_owned(), events: events.iter().cloned().map(to_wire).collect() };
        self.events.ask(CUSTODY, node, &question, SETTLED).await
    }
}

fn newest() -> EventQuery {
    EventQuery { limit: EventQuery::LIMIT_MAX, ..EventQuery::default() }
}

fn event(kind: &str, source: &str, number: u32) -> Event {
    let timestamp = Timestamp::UNIX_EPOCH + SignedDuration::from_secs(number.into());
    let (id, kind, source) = (format!("evt-{number}"), kind.to_owned(), source.to_owned());
    let row = EventRow { id, kind, source, timestamp, failed: false, summary: "a summary".to_owned() };
    Event { row, payload: json!({"number": number}) }
}

fn events(kind: &str, source: &str, numbers: std::ops::Range<u32>) -> Vec<Event> {
    numbers.map(|number| event(kind, source, number)).collect()
}

fn numbers(rows: &[EventRow]) -> Vec<u32> {
    rows.iter().map(|row| row.id["evt-".len()..].parse().unwrap()).collect()
}

const NONE: [u32; 0] = [];

#[tokio::test(start_paused = true)]
async fn events_of_a_node_without_data_are_kept_by_one_data_node_in_few_batches() {
    let fleet = Fleet::new();
    let (one, two, node) = (fleet.node("d1", true).await, fleet.node("d2", true).await, fleet.node("s", false).await);
    for number in 0..20 {
        node.record(TURN_ENDED, number).await;
        fleet.env.sleep(BATCHES_APART / 25).await;
    }
    fleet.env.sleep(BATCHES_APART).await;
    assert_eq!([one.log().await, two.log().await].concat(), Vec::from_iter(0..20));
    assert_eq!(node.held().await, NONE);
    assert_eq!(node.claims().await.len(), 2, "the first event, and then the rest");
}

#[tokio::test(start_paused = true)]
async fn batch_that_two_nodes_take_is_kept_by_the_first_claim_and_gives_the_loser_no_gap() {
    let fleet = Fleet::new();
    let (one, two, node) = (fleet.node("d1", true).await, fleet.node("d2", true).await, fleet.node("s", false).await);
    // Every data node has recorded the first one from its broadcast.
    let batch = [event(SHARED, "s", 1), event(TURN_ENDED, "s", 2)];
    for data in [&one, &two] {
        data.events.local.record_event(&batch[0]).await.unwrap();
    }
    let cursor = two.events.local.events_after(None).await.unwrap().start;
    for taker in ["d1", "d2", "d1"] {
        assert_eq!(node.offer(taker, &batch).await, Ok(Reply::Kept("d1".to_owned())), "{taker}");
    }
    assert_eq!((one.log().await, two.log().await, two.held().await), (vec![1, 2], vec![1], vec![1]));
    assert_eq!(one.events.get("evt-2").await.unwrap().as_ref(), Some(&batch[1]));
    let page = two.events.local.events_after(Some(cursor)).await.unwrap();
    assert_eq!((page.gap, page.events.len()), (None, 0));
}

#[tokio::test(start_paused = true)]
async fn batch_with_claims_in_doubt_is_kept_once_and_listed_once_throughout() {
    for fault in [Fault::DropRequest, Fault::DropReply, Fault::Late(Duration::from_secs(20)), Fault::Refused] {
        let fleet = Fleet::new();
        let (one, two) = (fleet.node("d1", true).await, fleet.node("d2", true).await);
        let node = fleet.node("s", false).await;
        fleet.claims(fault);
        node.record(TURN_ENDED, 1).await;
        for second in (0..90).step_by(5) {
            if second == 30 {
                fleet.claims(Fault::None);
            }
            assert_eq!(numbers(&node.events.list(&newest()).await.unwrap().rows), [1], "{fault:?} at {second} s");
            assert!(one.log().await.len() + two.log().await.len() <= 1, "{fault:?} at {second} s");
            fleet.env.sleep(Duration::from_secs(5)).await;
        }
        let (keeper, other) = if node.claims().await == ["d1"] { (&one, &two) } else { (&two, &one) };
        assert_eq!((keeper.log().await, other.held().await, node.held().await), (vec![1], vec![], vec![]), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_crashed_before_it_learnt_the_result_asks_at_its_next_start() {
    // Also a node that has lost the role must keep a batch that it has won.
    for (wins, has_role) in [(true, true), (true, false), (false, true)] {
        let fleet = Fleet::new();
        let (one, two) = (fleet.node("d1", true).await, fleet.node("d2", true).await);
        let (node, batch) = (fleet.node("s", false).await, [event(TURN_ENDED, "s", 1)]);
        fleet.store.choose(move |call| match call.verb {
            _ if !call.bucket.ends_with("custody") => Fault::None,
            BucketVerb::Put if wins => Fault::DropReply,
            _ => Fault::DropRequest,
        });
        assert_eq!(node.offer("d1", &batch).await, Err("node d1: its claim of the batch is unknown".to_owned()));
        assert_eq!((one.log().await, one.held().await), (vec![], vec![1]));
        one.crash().await;
        fleet.claims(Fault::None);
        let keeper = if wins { "d1" } else { "d2" };
        assert_eq!(node.offer("d2", &batch).await, Ok(Reply::Kept(keeper.to_owned())));

        let one = fleet.node("d1", has_role).await;
        fleet.env.sleep(SETTLED).await;
        let (keeper, other) = if wins { (&one, &two) } else { (&two, &one) };
        assert_eq!((keeper.log().await, other.held().await), (vec![1], vec![]), "{wins} {has_role}");
    }
}

#[tokio::test(start_paused = true)]
async fn batch_keeps_its_id_over_a_crash_of_its_node() {
    let fleet = Fleet::new();
    let (one, node) = (fleet.node("d1", true).await, fleet.node("s", false).await);
    fleet.claims(Fault::DropRequest);
    node.record(TURN_ENDED, 1).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    node.crash().await;
    fleet.claims(Fault::None);
    fleet.env.sleep(SETTLED).await;
    assert_eq!(one.log().await, [1]);
    one.crash().await;

    let (two, node) = (fleet.node("d2", true).await, fleet.node("s", false).await);
    fleet.env.sleep(SETTLED).await;
    assert_eq!((two.held().await, node.held().await), (vec![], vec![]));
    assert_eq!(node.events.local.keepers().await.unwrap(), ["d1"]);
}

#[tokio::test(start_paused = true)]
async fn data_node_that_is_slower_than_the_first_deadline_gets_the_batch() {
    let fleet = Fleet::new();
    let (data, node) = (fleet.silent("d1", true).await, fleet.node("s", false).await);
    let events = data.events.clone();
    let _slow = tasks::spawn(async move {
        let slow = async |_| {
            events.env.sleep(Duration::from_secs(10)).await;
            Ok(Reply::Kept("d1".to_owned()))
        };
        events.answer(CUSTODY, slow).await;
    });
    node.record(TURN_ENDED, 1).await;
    fleet.env.sleep(SETTLED).await;
    assert_eq!(node.held().await, NONE);
}

#[tokio::test(start_paused = true)]
async fn events_wait_without_a_data_node_and_the_keeper_sends_the_shared_ones_to_all() {
    let fleet = Fleet::new();
    let node = fleet.node("s", false).await;
    node.record(SHARED, 1).await;
    node.record(TURN_ENDED, 2).await;
    fleet.env.sleep(SETTLED).await;
    assert_eq!((node.held().await, node.log().await), (vec![2, 1], vec![]));

    let mut heard = node.events.fleet_store.broadcast().listen(EVENTS).await.unwrap();
    let data = fleet.node("d1", true).await;
    fleet.env.sleep(SETTLED).await;
    assert_eq!((node.held().await, data.log().await), (vec![], vec![1, 2]));
    let first: Value = serde_json::from_slice(&heard.next().await.unwrap().payload).unwrap();
    assert_eq!(first, json!(to_wire(event(SHARED, "s", 1))));
    assert!(fleet.env.within(fleet.env.now() + SETTLED, heard.next()).await.is_err(), "a turn goes to one node");
}

#[tokio::test(start_paused = true)]
async fn full_outbox_drops_the_oldest_skips_and_turns_and_says_so_until_a_node_takes_a_batch() {
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let fleet = Fleet::new();
    let node = fleet.node("s", false).await;
    node.record(TURN_ENDED, 0).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    let local = vec![event(TRIGGER_SKIPPED, "s", 3), event(TURN_ENDED, "s", 4)];
    let waiting = [events(SHARED, "s", 1..3), local, events(SHARED, "s", 5..OUTBOX_MAX - 1)];
    node.events.local.fill_outbox(waiting.concat()).await;
    node.record(SHARED, OUTBOX_MAX - 1).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(node.faults.all(), []);

    let oldest = async || {
        let before = Some((event(SHARED, "s", 5).row.timestamp, String::new()));
        numbers(&node.events.local.held_events(&newest(), before).await.unwrap())
    };
    // The first event is in a batch, which a data node may have.
    for (number, left) in (OUTBOX_MAX..).zip([&[4, 2, 1, 0][..], &[2, 1, 0], &[2, 0]]) {
        node.record(SHARED, number).await;
        assert_eq!(oldest().await, left);
    }
    fleet.env.sleep(Duration::from_secs(1)).await;
    let faults = node.faults.all();
    assert!(faults[0].kind == Kind::EventsDropped && faults[0].detail.contains("has dropped 3."), "{faults:?}");
    assert!(recorder.handle().render().contains("crewlet_events_dropped_total 3\n"));

    // The retention ends the rest, which keeps the test short.
    node.events.local.sweep(event(SHARED, "s", OUTBOX_MAX).row.timestamp).await.unwrap();
    let data = fleet.node("d1", true).await;
    fleet.env.sleep(SETTLED).await;
    assert_eq!((data.log().await, node.faults.all()), (Vec::from_iter(OUTBOX_MAX..OUTBOX_MAX + 3), vec![]));
}

#[tokio::test(start_paused = true)]
async fn backlog_goes_in_full_batches_without_a_pause_and_sealed() {
    let fleet = Fleet::new();
    let (data, node) = (fleet.node("d.1", true).await, fleet.node("s", false).await);
    let mut wire = node.events.fleet_store.broadcast().listen(&subject(CUSTODY, "d.1")).await.unwrap();
    let large = |event| Event { payload: json!("private ".repeat(BATCH_BYTES_MAX / 8 / 3)), ..event };
    node.events.local.fill_outbox(events(TURN_ENDED, "s", 0..5).into_iter().map(large).collect()).await;
    fleet.env.sleep(BATCHES_APART / 2).await;
    assert_eq!(data.log().await, [0, 1, 2, 3, 4]);
    for count in [2, 2, 1] {
        let sealed = wire.next().await.unwrap().payload;
        assert_eq!(crewlet_state::seal::sealed_with(&sealed), fleet.keyring.active_id().as_deref());
        let batch: Value = serde_json::from_slice(&fleet.keyring.open("events", &sealed).unwrap()).unwrap();
        assert_eq!(batch["take"]["events"].as_array().unwrap().len(), count);
    }
}

#[tokio::test(start_paused = true)]
async fn batch_above_a_lowered_limit_is_formed_again_and_a_huge_event_keeps_its_row() {
    let fleet = Fleet::new();
    let (node, waiting) = (fleet.silent("s", false).await, events(TURN_ENDED, "s", 0..3));
    node.events.local.fill_outbox(waiting.clone()).await;
    let bytes = waiting[0].bytes();
    assert!(serde_json::to_vec(&to_wire(waiting[0].clone())).unwrap().len() < bytes);
    for (fresh, most, id, count) in
        [("a", 3 * bytes, "a", 3), ("b", 3 * bytes, "a", 3), ("c", 1, "c", 1), ("d", 1, "c", 1)]
    {
        let batch = node.events.local.next_batch(fresh.to_owned(), most).await.unwrap().unwrap();
        assert_eq!((&*batch.id, &batch.events[..], batch.has_more), (id, &waiting[..count], count < 3));
    }
    assert_eq!(fit(waiting[0].clone(), bytes), waiting[0]);
    let Event { row, payload } = fit(waiting[0].clone(), bytes - 1);
    assert_eq!((&*row.summary, payload), ("a summary (its payload exceeds the broker's max_payload)", json!({})));
}

#[tokio::test(start_paused = true)]
async fn stop_hands_over_at_once_or_leaves_the_events_for_the_next_start() {
    let fleet = Fleet::new();
    let (mut data, mut node) = (fleet.node("d1", true).await, fleet.node("s", false).await);
    node.record(TURN_ENDED, 1).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    node.record(TURN_ENDED, 2).await;
    node.running.take().unwrap().0.stop().await;
    assert_eq!((data.log().await, node.held().await), (vec![1, 2], vec![]));

    data.running = None;
    let _frozen = (fleet.silent("d2", true).await, fleet.silent("d3", true).await);
    node.start();
    node.record(TURN_ENDED, 3).await;
    let began = fleet.env.now();
    node.running.take().unwrap().0.stop().await;
    assert_eq!(fleet.env.now().since(began).as_secs(), FLUSH_WITHIN.as_secs());
    node.crash().await;

    let node = fleet.node("s", true).await;
    fleet.env.sleep(Duration::from_secs(1)).await;
    assert_eq!(node.log().await, [3], "it has gained the role");
}

#[tokio::test(start_paused = true)]
async fn nodes_at_rest_send_no_request_for_events() {
    let fleet = Fleet::new();
    let (_one, _two, node) = (fleet.node("d1", true).await, fleet.node("d2", true).await, fleet.node("s", false).await);
    node.record(TURN_ENDED, 1).await;
    fleet.env.sleep(SETTLED).await;
    let (seen, requests) = std::sync::mpsc::channel();
    fleet.store.choose(move |call| {
        let is_renewal = call.verb == BucketVerb::Put && ["t_leases", "t_epochs"].contains(&call.bucket);
        if !is_renewal {
            seen.send(format!("{:?} {}", call.verb, call.bucket)).unwrap();
        }
        Fault::None
    });
    fleet.env.sleep(10 * SETTLED).await;
    assert_eq!(Vec::from_iter(requests.try_iter()), [""; 0]);
    node.record(TURN_ENDED, 2).await;
    fleet.env.sleep(SETTLED).await;
    let requests = Vec::from_iter(requests.try_iter());
    assert!(requests.len() == 1 && requests[0].starts_with("Put") && requests[0].ends_with("custody"), "{requests:?}");
    fleet.claims(Fault::None);
}

#[tokio::test(start_paused = true)]
async fn question_that_a_node_cannot_serve_gets_the_reason() {
    let fleet = Fleet::new();
    let (data, mut node) = (fleet.node("d1", true).await, fleet.node("s", false).await);
    let batch = [event(TURN_ENDED, "s", 1)];
    assert_eq!(data.offer("s", &batch).await, Err("node s: it lacks the role `data`".to_owned()));
    node.events.keyring = Keyring::new(&[crewlet_state::seal::generate().unwrap()], None).unwrap();
    assert!(
        node.offer("d1", &batch).await.unwrap_err().starts_with("node d1: a message cannot be read: it is sealed with")
    );
    assert_eq!((data.held().await, node.held().await), (vec![], vec![]));
}

#[tokio::test(start_paused = true)]
async fn sweep_deletes_old_batches_keepers_and_cursors() {
    let fleet = Fleet::new();
    let (local, old) = (fleet.silent("d1", true).await.events.local, event(TURN_ENDED, "s", 1));
    let at = old.row.timestamp;
    local.write_batch("b".to_owned(), vec![old]).await.unwrap();
    local.handed_over("a".to_owned(), "d2".to_owned(), at).await.unwrap();
    local.store_fetched(Vec::new(), "d2".to_owned(), "a cursor".to_owned(), at).await.unwrap();
    for (before, left) in [(at, 1), (at + SignedDuration::from_secs(1), 0)] {
        local.sweep(before).await.unwrap();
        let (batches, keepers) = (local.unsettled().await.unwrap(), local.keepers().await.unwrap());
        assert_eq!([batches.len(), keepers.len(), local.fetched().await.unwrap().len()], [left; 3]);
    }
}
