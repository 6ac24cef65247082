//! What a turn does when something that it needs is away.

use std::fs::{self, File};

use engine::store::faulty::BucketVerb;
use parking_lot::Mutex;
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Level};

use super::*;

#[tokio::test]
async fn refused_key_rests_on_every_node() {
    let provider = Provider::start(|request| match &*request.key {
        "sk-one" => Reply::Fails(401, "it was revoked".to_owned()),
        _ => Reply::Says("yes".to_owned()),
    })
    .await;
    let (fleet, company) = (Fleet::new(), company(&provider.url));
    let one = fleet.node("n1", &company).await;
    assert_eq!(one.says(&seat("ada"), "one").await, done("yes"));
    assert_eq!(one.says(&seat("ada"), "two").await, done("yes"));

    // It reads the cooldown at its start, and never tries the key.
    let two = fleet.node("n2", &company).await;
    let key = coordproto::record::cooldown::Credential::new("main", b"sk-one").unwrap();
    fleet.until("the other node knows it", || two.turns.0.providers.cooling.has(&key)).await;
    assert_eq!(two.says(&seat("bob"), "three").await, done("yes"));
    assert_eq!(provider.keys(), ["sk-one", "sk-one", "sk-two", "sk-two", "sk-two"]);
}

#[tokio::test]
async fn provider_that_is_away_defers_the_turn_and_a_silent_one_fails_it() {
    let provider = Provider::start(move |request| match request.last().lines().last().unwrap() {
        "busy" => Reply::Fails(503, "busy".to_owned()),
        "late" => Reply::Fails(408, "late".to_owned()),
        "silent" => Reply::Silent,
        _ => Reply::Limited("60"),
    })
    .await;
    let mut company = company(&provider.url);
    company["providers"]["main"]["timeout_seconds"] = 1.into();
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company).await;
    let away = |why: &str| Ended::Deferred { why: format!("the provider main: {why}") };
    for (text, want) in [
        ("busy", away("status 503 Service Unavailable: busy")),
        ("late", away("status 408 Request Timeout: late")),
        ("silent", Ended::Failed { error: "the provider main: no answer in time".to_owned() }),
        ("limited", away("all API keys are in cooldown: status 429 Too Many Requests")),
        ("work", away("all API keys are in cooldown: status 429 Too Many Requests")),
    ] {
        assert_eq!(node.says(&seat("ada"), text).await, want);
    }
    // Only the silent provider may have worked on its request.
    let requests = provider.requests();
    let silent = requests[2].body.to_string().len() as u64 / 4;
    let by = fleet.env.now() + SOON;
    while node.used("ada").await.seat.month.spent == 0 {
        assert!(fleet.env.now() < by, "nothing is charged");
        fleet.env.sleep(Duration::from_millis(10)).await;
    }
    assert_eq!((requests.len(), node.used("ada").await.org.month.spent), (5, silent));
    let event = &node.events().await[0];
    assert_eq!((&event["tokens"], &event["estimated_tokens"]), (&json!(silent), &json!(silent)));
}

#[tokio::test]
async fn outage_during_a_turn_repeats_no_tool_call() {
    let replies = [
        Reply::Calls("none", json!({})),
        Reply::Fails(503, "busy".to_owned()),
        Reply::Fails(503, "busy".to_owned()),
        Reply::Says("yes".to_owned()),
    ];
    let mut replies = replies.into_iter();
    let provider = Provider::start(move |_| replies.next().expect("a reply")).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    for _ in 0..2 {
        assert!(matches!(node.says(&seat("ada"), "work").await, Ended::Deferred { .. }));
    }
    assert_eq!(node.says(&seat("ada"), "work").await, done("yes"));
    let requests = provider.requests();
    assert_eq!((requests.len(), requests[3].last()), (4, "there is no tool none"));
}

#[tokio::test]
async fn unknown_charge_stops_the_round_as_an_outage() {
    let provider = Provider::start(|_| Reply::Calls("none", json!({}))).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    fleet.store.choose(|call| match call.verb {
        BucketVerb::Put if call.bucket.ends_with("budgets") => Fault::DropRequest,
        _ => Fault::None,
    });
    let ended = node.says(&seat("ada"), "work").await;
    assert!(
        matches!(&ended, Ended::Deferred { why } if why.contains("unknown") && !why.contains("spent")),
        "{ended:?}"
    );
    assert_eq!(provider.requests().len(), 1, "no later round");
    fleet.store.choose(|_| Fault::None);
    let is_counted = async || node.used("ada").await.seat.month.spent == provider.tokens();
    fleet.within(SOON).until("the charge goes on without its turn", is_counted).await;
}

#[tokio::test(start_paused = true)]
async fn turn_whose_budget_is_unknown_calls_no_provider() {
    let provider = Provider::start(|_| Reply::Says("yes".to_owned())).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    fleet.store.choose(|call| if call.bucket.ends_with("budgets") { Fault::DropRequest } else { Fault::None });
    assert!(matches!(node.says(&seat("ada"), "work").await, Ended::Deferred { .. }));
    assert_eq!(provider.requests().len(), 0);
}

#[tokio::test]
async fn fenced_turn_stops_at_once_and_writes_only_what_it_spent() {
    let provider = Provider::start(|_| Reply::Silent).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    let (seat, writes) = (seat("ada"), Arc::new(Mutex::new(Vec::new())));
    let noted = writes.clone();
    fleet.store.choose(move |call| {
        if call.verb == BucketVerb::Put && !call.bucket.ends_with("budgets") {
            noted.lock().push(format!("{}/{}", call.bucket, call.about));
        }
        Fault::None
    });
    let fence = async {
        fleet.until("the provider is asked", || provider.requests().len() == 1).await;
        seat.end(crate::seats::End::Fenced);
    };
    let (ended, ()) = tokio::join!(node.says(&seat, "work"), fence);
    assert_eq!(ended, Ended::Fenced);
    assert_eq!(node.says(&seat, "work").await, Ended::Fenced);
    assert_eq!((provider.requests().len(), &*writes.lock()), (1, &Vec::<String>::new()));
    let by = fleet.env.now() + SOON;
    while node.used("ada").await.seat.month.spent == 0 {
        assert!(fleet.env.now() < by, "the provider may bill it, and nothing is charged");
        fleet.env.sleep(Duration::from_millis(10)).await;
    }
}

pub(super) async fn pause_ada(fleet_store: &FleetStore) {
    let pause = coordproto::record::seat_pause::SeatPause {
        handle: "ada".to_owned(),
        by: "grace".to_owned(),
        why: "a test".to_owned(),
        at: jiff::Timestamp::UNIX_EPOCH,
        turn_stopped: false,
    };
    fleet_store.pauses().create(&pause).await.map(drop).unwrap();
}

/// The pause is stored, and no message of it has reached the node.
#[tokio::test]
async fn paused_seat_starts_no_turn_before_its_node_hears_of_the_pause() {
    let provider = Provider::start(|_| Reply::Says("yes".to_owned())).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    pause_ada(&node.fleet_store).await;
    let paused = Ended::Deferred { why: "the seat is paused".to_owned() };
    assert_eq!(node.says(&seat("ada"), "work").await, paused);
    assert_eq!(node.says(&seat("bob"), "work").await, done("yes"));
    assert_eq!(provider.requests().len(), 1);
}

#[tokio::test]
async fn secret_is_in_no_result_log_or_event() {
    // A provider may repeat the key in its error, and a URL may have a key too.
    let provider = Provider::start(|request| Reply::Fails(400, format!("bad key {}", request.key))).await;
    let fleet = Fleet::new();
    let file = fleet.dir.path().join("log");
    let log = Arc::new(File::create(&file).unwrap());
    // With one subscriber in the process, `tracing` lets the first thread that reaches an event disable it for all threads.
    let _second = Dispatch::from(tracing_subscriber::fmt().with_max_level(LevelFilter::OFF));
    let subscriber = tracing_subscriber::fmt().with_max_level(Level::TRACE).with_ansi(false).with_writer(log).finish();
    let _logging = tracing::subscriber::set_default(subscriber);

    let mut company = company(&provider.url);
    let node = fleet.node("n1", &company).await;
    let refused = node.says(&seat("ada"), "work").await;
    let why = "the provider main: status 400 Bad Request: bad key ***".to_owned();
    assert_eq!(refused, Ended::Deferred { why });
    company["providers"]["main"]["base_url"] = "http://127.0.0.1:1/${ONE}".into();
    node.runtime.publish(applied(&company, ["sk-one", "sk-two"]));
    let away = node.says(&seat("ada"), "work").await;
    assert!(matches!(&away, Ended::Deferred { why } if why.contains("refused")), "{away:?}");
    let limited = Provider::start(|_| Reply::Limited("60")).await;
    company["providers"]["main"]["base_url"] = (&*limited.url).into();
    node.runtime.publish(applied(&company, ["sk-one", "sk-two"]));
    let rests = node.says(&seat("ada"), "work").await;
    let log = fs::read_to_string(file).unwrap();
    assert!(log.contains("credential_cools"), "{log}");
    for shown in [log, format!("{refused:?} {away:?} {rests:?}"), json!(node.events().await).to_string()] {
        assert!(!shown.contains("sk-one") && !shown.contains("sk-two"), "{shown}");
    }
}
