//! The requests of a whole turn, and what rides in a burst. `tests/costs.txt` has the rows.

use coordproto::window::Windows;
use crewlet_state::mail::post;
use engine::store::faulty::BucketVerb;
use nodeproto::record::history::History;
use nodeproto::record::outcome::End;
use parking_lot::Mutex;

use super::held::has_result;
use super::*;

const TABLE: &str = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/costs.txt"));

/// Each request: its verb, its bucket and its key or filter.
type Requests = Arc<Mutex<Vec<(BucketVerb, String, String)>>>;

impl Fleet {
    fn record_requests(&self) -> Requests {
        let requests = Requests::default();
        let noted = requests.clone();
        self.store.choose(move |call| {
            noted.lock().push((call.verb, call.bucket.to_owned(), call.about.to_owned()));
            Fault::None
        });
        requests
    }
}

/// A model that calls `send` if the message asks for it.
async fn model() -> Provider {
    Provider::start(|request| match !has_result(request) && request.last().contains("call") {
        true => Reply::Calls("mail__send", json!({})),
        false => Reply::Says("done".to_owned()),
    })
    .await
}

/// Sends a message, and waits until its turn has removed `last`, the class of its last record. An id may end in ` in KEY`.
async fn turn(fleet: &Fleet, fleet_store: &FleetStore, id: &str, last: &str) -> Vec<(BucketVerb, String, String)> {
    let requests = fleet.record_requests();
    let delivery = Delivery { id: id.to_owned(), at: fleet.env.wall(), ..delivery(id) };
    let key = id.split_once(" in ").map(|(_, key)| key.parse().unwrap());
    assert_eq!(post::send(fleet_store, "ada", key.as_ref(), &delivery).await, Ok(true));
    let is_last = |(verb, _, key): &(BucketVerb, String, String)| *verb == BucketVerb::Purge && key.starts_with(last);
    fleet.until("the turn has ended", || requests.lock().iter().any(is_last)).await;
    let mut requests = requests.lock().clone();
    // The node pulls cooldowns at rest, too. The brake's record of the node serves all turns of a burst.
    requests.retain(|(_, bucket, _)| !bucket.ends_with("cooldowns") && !bucket.ends_with("changes"));
    requests
}

#[tokio::test]
async fn whole_turn_costs_what_the_table_says() {
    let (fleet, provider) = (Fleet::new(), model().await);
    let mut company = fleet.with_mail(&provider.url);
    let (holder, fleet_store) = (fleet.holder(1, &company).await, fleet.join("sender").await);
    // The first turn of a tenure also reads the seat's records.
    turn(&fleet, &fleet_store, "call first", "entry").await;
    let mut rows = Vec::new();
    for budget in ["", ", with ceilings"] {
        for (tools, text, last) in [("without tools", "say", "wait"), ("with one tool call", "call", "entry")] {
            let requests = turn(&fleet, &fleet_store, &format!("{text}{}", budget.len()), last).await;
            let writes =
                requests.iter().filter(|(verb, ..)| matches!(verb, BucketVerb::Put | BucketVerb::Purge)).count();
            rows.push(format!("a turn {tools}{budget} | {} | {writes}", requests.len()));
        }
        company["budget"] = json!({"day": 1_000_000});
        company["roles"]["ada"]["budget"] = json!({"day": 1_000_000});
        holder.apply(&company);
    }
    let cells = |line: &str| line.split('|').map(str::trim).collect::<Vec<_>>().join(" | ");
    let table: Vec<String> = TABLE.lines().filter(|line| line.starts_with("a turn")).map(cells).collect();
    assert_eq!(rows, table);
}

#[tokio::test]
async fn announced_delivery_starts_no_turn_after_a_pause_that_the_node_has_not_heard_of() {
    let (fleet, provider) = (Fleet::new(), model().await);
    let (holder, fleet_store) = (fleet.holder(1, &company(&provider.url)).await, fleet.join("sender").await);
    turn(&fleet, &fleet_store, "first", "wait").await;
    super::outages::pause_ada(&fleet_store).await;
    fleet.send(&["second"]).await;
    fleet.until("the seat waits", || holder.waits.of("ada").is_some()).await;
    assert_eq!(provider.requests().len(), 1);
}

#[tokio::test]
async fn turn_reads_only_capped_budgets_and_sees_the_charge_of_another_node() {
    for scope in ["", "/roles/ada"] {
        let (fleet, provider) = (Fleet::new(), model().await);
        let mut company = company(&provider.url);
        company.pointer_mut(scope).unwrap()["budget"] = json!({"month": 1_000_000});
        let (holder, fleet_store) = (fleet.holder(1, &company).await, fleet.join("sender").await);
        turn(&fleet, &fleet_store, "first", "wait").await;
        let requests = turn(&fleet, &fleet_store, "second", "wait").await;
        let reads =
            requests.iter().filter(|(verb, bucket, _)| *verb == BucketVerb::Read && bucket.ends_with("budgets"));
        assert_eq!(reads.count(), 1, "only the capped scope: {requests:?}");

        let windows = Windows::at(fleet.env.wall(), &company_of(&holder.node.runtime).company.time_zone).unwrap();
        fleet_store.budgets().post_charge("ada", 1_000_000, &windows).await.unwrap();
        fleet.send(&["third"]).await;
        holder.waits_for(&fleet, Reason::Budget).await;
        assert_eq!(provider.requests().len(), 2);
    }
}

#[tokio::test]
async fn first_attempt_asks_the_provider_beside_its_marks_and_calls_a_tool_after_them() {
    let (fleet, provider) = (Fleet::with_bursts(), model().await);
    let (_holder, fleet_store) = (fleet.holder(1, &fleet.with_mail(&provider.url)).await, fleet.join("sender").await);
    turn(&fleet, &fleet_store, "call first", "entry").await;
    const SLOW: Duration = Duration::from_millis(400);
    for mark in ["failed.", "work."] {
        // While the brake's record still names the seat, a turn needs no new one.
        let (by, brakes) = (fleet.env.now() + SOON, async || fleet_store.brakes().crashes().await);
        while brakes().await.unwrap().at_work.iter().any(|row| !row.record.seats.is_empty()) {
            assert!(fleet.env.now() < by, "the seat stays at work");
            fleet.env.sleep(Duration::from_millis(10)).await;
        }
        let (env, stored_from, is_early) = (fleet.env.clone(), Mutex::new(None), Arc::new(Mutex::new(false)));
        let early = is_early.clone();
        fleet.store.choose(move |call| {
            if call.verb == BucketVerb::Put && call.about.starts_with(mark) {
                stored_from.lock().get_or_insert_with(|| env.now() + SLOW);
                return Fault::Delay(SLOW);
            }
            if call.verb == BucketVerb::Put && call.about.starts_with("journal.") {
                *early.lock() |= stored_from.lock().is_none_or(|from| env.now() < from);
            }
            Fault::None
        });
        let id = format!("call after {mark}");
        fleet.send(&[&id]).await;
        let outcome = fleet.outcome(&id).await;
        fleet.until_journal_is_gone().await;
        assert_eq!((outcome.end, *is_early.lock()), (End::Done, false), "{mark}");
    }
    fleet.store.choose(|call| if call.about.starts_with("failed.") { Fault::DropRequest } else { Fault::None });
    let asked = provider.requests().len();
    fleet.send(&["last"]).await;
    fleet.until("the provider is asked without the mark", || provider.requests().len() > asked).await;
}

#[tokio::test]
async fn turn_without_ceilings_asks_no_provider_after_a_lost_charge_until_the_budgets_answer() {
    let (fleet, provider) = (Fleet::new(), model().await);
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert_eq!(node.says(&seat("ada"), "one").await, done("done"));
    fleet.store.choose(|call| if call.bucket.ends_with("budgets") { Fault::TooLarge } else { Fault::None });
    assert_eq!(node.says(&seat("ada"), "two").await, done("done"), "a last answer counts without its charge");
    fleet.store.choose(|_| Fault::None);
    assert_eq!(node.says(&seat("bob"), "another seat's answer settles nothing").await, done("done"));
    let requests = fleet.record_requests();
    assert_eq!(node.says(&seat("ada"), "three").await, done("done"));
    let first = requests.lock().iter().find(|(_, bucket, _)| bucket.ends_with("budgets")).map(|(verb, ..)| *verb);
    let reads = requests
        .lock()
        .iter()
        .filter(|(verb, bucket, _)| *verb == BucketVerb::Read && bucket.ends_with("budgets"))
        .count();
    assert_eq!((first, reads), (Some(BucketVerb::Read), 2), "it read both budgets before its request");
}

#[tokio::test]
async fn turn_with_a_key_costs_one_read_more_at_any_number_of_conversations() {
    let (fleet, provider) = (Fleet::new(), model().await);
    let (_holder, fleet_store) = (fleet.holder(1, &fleet.with_mail(&provider.url)).await, fleet.join("sender").await);
    turn(&fleet, &fleet_store, "call first", "entry").await;
    let earlier = fleet.join("earlier").await;
    let histories = earlier.histories();
    for conversations in [0..100, 100..10_000] {
        let count = conversations.end;
        for key in conversations {
            histories.put(&History::new("ada", Some(&key.to_string().parse().unwrap()))).await.unwrap();
        }
        for (text, last) in [("say", "wait"), ("call", "entry")] {
            let plain = turn(&fleet, &fleet_store, &format!("{text} {count}"), last).await.len();
            for key in ["7".to_owned(), format!("new-{text}-{count}")] {
                let mut requests = turn(&fleet, &fleet_store, &format!("{text} {count} in {key}"), last).await;
                assert_eq!(requests.len(), plain + 1, "{requests:?}");
                requests.retain(|(_, bucket, _)| bucket.ends_with("histories"));
                let own = [BucketVerb::Read, BucketVerb::Put]
                    .map(|verb| (verb, "t_histories".to_owned(), format!("conversation.ada.{key}")));
                assert_eq!(requests, own);
            }
        }
    }
}

#[tokio::test]
async fn reserved_round_has_twice_the_writes_of_a_charged_one_and_no_read() {
    for (reserve, expected) in
        [(false, &[BucketVerb::Read, BucketVerb::Put, BucketVerb::Put][..]), (true, &[BucketVerb::Put; 4])]
    {
        let (fleet, provider) = (Fleet::new(), model().await);
        let mut company = company(&provider.url);
        company["budget"] = json!({"month": 1_000_000, "reserve": reserve});
        company["providers"]["main"]["body"] = json!({"max_tokens": 500});
        let (_holder, fleet_store) = (fleet.holder(1, &company).await, fleet.join("sender").await);
        turn(&fleet, &fleet_store, "first", "wait").await;
        let requests = turn(&fleet, &fleet_store, "second", "wait").await.into_iter();
        assert_eq!(
            Vec::from_iter(requests.filter(|(_, bucket, _)| bucket.ends_with("budgets")).map(|it| it.0)),
            expected
        );
    }
}

#[tokio::test]
async fn place_is_free_before_the_charge_only_far_below_the_companys_ceiling() {
    let (fleet, provider, ada) = (Fleet::new(), model().await, seat("ada"));
    let mut company = company(&provider.url);
    company["budget"] = json!({"day": 1_000_000_000_000_u64});
    let (node, permits) = (fleet.node("n1", &company).await, Arc::new(TurnPermits::new(1)));
    let free = Arc::new(Mutex::new(None));
    let (noted, watched) = (free.clone(), permits.clone());
    fleet.store.choose(move |call| {
        if call.verb == BucketVerb::Put && call.bucket.ends_with("budgets") {
            *noted.lock() = Some(watched.semaphore.available_permits());
        }
        Fault::None
    });
    let free_at_the_charge = async || {
        let (head, deliveries, spent) = (SharedHead::default(), &[delivery("say")], &mut AttemptCost::default());
        let journal = &mut TurnJournal::new(&fleet.env, &node.fleet_store, &node.waits, &ada, &head);
        let options = PaceOptions { is_first_attempt: true, ends_in_burst: true };
        let pace = &AttemptPace::new(node.fleet_store.bursts().clone(), Some(permits.take().await), options);
        let attempt = TurnAttempt { seat: &ada, conversation: None, deliveries, journal, spent, pace };
        assert!(Box::pin(node.turns.attempt(attempt)).await.is_ok());
        free.lock().take().unwrap()
    };
    assert_eq!(free_at_the_charge().await, 0, "the node does not know the spend yet");
    fleet.within(SOON).until("a place is free early", async || free_at_the_charge().await == 1).await;
    company["budget"] = json!({"day": 9_000});
    node.runtime.publish(applied(&company, ["sk-one", "sk-two"]));
    assert_eq!(free_at_the_charge().await, 0);
}
