//! What a limit of tokens, an outage and a barred model cost.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::asks::says;
use super::reservations::{reserving, settled};
use super::tools::skip;
use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn is_probe(request: &provider::Request) -> bool {
    request.last() == "Reply with OK."
}

/// Gives the company one key and ten seats with long instructions.
fn ten_seats(company: &mut Value) -> Vec<Seat> {
    let seats = Vec::from_iter((0..10).map(|nth| seat(&format!("s{nth}"))));
    company["providers"]["main"]["api_keys"] = json!(["${ONE}"]);
    company["roles"] =
        Value::from_iter(seats.iter().map(|it| (it.handle(), json!({"instructions": "x".repeat(8000)}))));
    seats
}

#[tokio::test]
async fn limit_of_tokens_is_waited_as_stated_and_probes_take_under_a_twentieth() {
    // The bucket gets the tokens of one request in each stated wait. The second one outlasts the patience with a message.
    for stated in ["20", "90"] {
        let (fleet, spent, wait) = (Fleet::new(), Arc::new(Mutex::new([0, 0])), SECOND * stated.parse().unwrap());
        let (env, mut empty_at, counted) = (fleet.env.clone(), fleet.env.now(), spent.clone());
        let provider = Provider::start(move |request| {
            let refilled = empty_at + wait * request.bytes as u32 / 8500;
            if env.now() < refilled {
                return Reply::Limited(stated);
            }
            empty_at = refilled;
            counted.lock()[usize::from(is_probe(request))] += request.bytes;
            says("yes")
        })
        .await;
        let mut company = company(&provider.url);
        let mut seats = ten_seats(&mut company);
        let node = fleet.node("n1", &company).await;
        for round in 0..=10 {
            // The first seat takes the tokens, the second one is refused, and the others send nothing.
            let before = provider.requests().len();
            for seat in std::mem::take(&mut seats) {
                match node.says(&seat, "work").await {
                    Ended::Deferred { .. } => seats.push(seat),
                    ended => assert_eq!(ended, done("yes")),
                }
                skip(SECOND / 2).await;
            }
            let sent = provider.requests().len() - before;
            assert!(seats.len() <= 10 - round && sent <= 4, "{} wait after {sent} requests", seats.len());
            skip(wait).await;
            fleet.env.set_forward(wait);
        }
        let [work, probes] = *spent.lock();
        assert!(probes * 20 < work, "{probes} of {work}");
    }
}

#[tokio::test]
async fn silent_provider_costs_the_calls_in_flight_and_one_cheap_probe_at_a_time() {
    let (fleet, is_back) = (Fleet::new(), Arc::new(AtomicBool::new(false)));
    let back = is_back.clone();
    let provider =
        Provider::start(move |_| if back.load(Ordering::SeqCst) { says("yes") } else { Reply::Silent }).await;
    let mut company = reserving(&provider, 210_000);
    let seats = ten_seats(&mut company);
    let node = fleet.node("n1", &company).await;
    let all = async |seats: &[Seat], requests: usize| {
        let time_out = async {
            fleet.until("the requests have arrived", || provider.requests().len() >= requests).await;
            skip(SECOND * 121).await;
        };
        tokio::join!(join_all(seats.iter().map(|seat| node.says(seat, "work"))), time_out).0
    };
    assert!(all(&seats[..3], 3).await.iter().all(|ended| matches!(ended, Ended::Failed { .. })));
    let in_flight = settled(&fleet, &node).await;
    for probes in 1..=20 {
        assert!(all(&seats, 3 + probes).await.iter().all(|ended| matches!(ended, Ended::Deferred { .. })));
        assert!(settled(&fleet, &node).await <= in_flight + 200 * probes as u64);
        skip(SECOND * 60).await;
    }
    assert_eq!(Vec::from_iter(provider.requests()[3..].iter().map(is_probe)), [true; 20]);
    is_back.store(true, Ordering::SeqCst);
    for seat in &seats {
        assert_eq!(node.says(seat, "work").await, done("yes"));
    }
    assert_eq!(provider.requests().len(), 3 + 21 + 10);
}

#[tokio::test]
async fn barred_model_holds_only_its_seats() {
    for (status, barred, held, other) in
        [(403, "m2", "ada", "bob"), (403, "m1", "bob", "ada"), (429, "m2", "ada", "bob")]
    {
        let refusal = move || Reply::Raw(status, vec![("retry-after", "3600")], "no".to_owned());
        let provider =
            Provider::start(move |it| if it.body["model"] == barred { refusal() } else { says("yes") }).await;
        let (fleet, mut company) = (Fleet::new(), company(&provider.url));
        company["roles"]["ada"]["body"] = json!({"model": "m2"});
        let node = fleet.node("n1", &company).await;
        for _ in 0..4 {
            assert!(matches!(node.says(&seat(held), "work").await, Ended::Deferred { .. }));
            assert_eq!((node.says(&seat(other), "work").await, node.turns.keys_cooling()), (done("yes"), 0));
        }
    }
}

#[tokio::test]
async fn breaker_closes_although_the_provider_refuses_every_cheap_probe() {
    for status in [400, 500] {
        let mut outage = 0..3;
        let provider = Provider::start(move |request| match outage.next() {
            Some(_) => Reply::Fails(503, "busy".to_owned()),
            None if request.body["max_tokens"] == 16 => Reply::Fails(status, "it leaves no room to think".to_owned()),
            None => says("yes"),
        })
        .await;
        let (fleet, mut company) = (Fleet::new(), reserving(&provider, 210_000));
        let seats = ten_seats(&mut company);
        let node = fleet.node("n1", &company).await;
        for _ in 0..10 {
            node.says(&seats[0], "work").await;
            skip(SECOND * 10).await;
        }
        assert_eq!(node.says(&seats[0], "work").await, done("yes"));
        assert!(provider.requests().iter().any(|request| request.body["max_tokens"] == 16));
    }
}

#[tokio::test]
async fn rate_limit_ends_no_message_of_a_size_that_was_served_and_a_lasting_one_gets_only_probes() {
    for passes_probes in [true, false] {
        let provider = Provider::start(move |it| match it.bytes > 2000 || passes_probes && is_probe(it) {
            true => says("yes"),
            false => Reply::Limited("20"),
        })
        .await;
        let (fleet, mut company) = (Fleet::new(), company(&provider.url));
        company["providers"]["main"]["api_keys"] = json!(["${ONE}"]);
        let node = fleet.node("n1", &company).await;
        assert_eq!(node.says(&seat("bob"), &"x".repeat(2000)).await, done("yes"));
        for _ in 0..40 {
            assert!(matches!(node.says(&seat("ada"), "work").await, Ended::Deferred { .. }));
            skip(SECOND * 30).await;
        }
        assert_eq!(provider.requests()[4..].iter().all(is_probe), !passes_probes);
    }
}

#[tokio::test]
async fn oldest_message_goes_first_after_a_stated_wait() {
    let (mut breaker, began) = (client::CircuitBreaker::default(), Env::seeded(1).now());
    let limit = client::NoAnswer::new(nodeproto::chat::Owner::Key, String::new(), 0);
    breaker.failed(&client::NoAnswer { wait: Some(SECOND * 20), is_rate_limit: true, ..limit }, 9, None, began);
    let passes = |(sent, now): (i64, u32)| {
        let sent = jiff::Timestamp::from_second(sent).unwrap();
        matches!(breaker.admit(9, sent, began + SECOND * now), client::BreakerDecision::Closed)
    };
    assert_eq!(
        [(2, 0), (1, 1), (2, 20), (1, 20), (2, 20), (2, 21)].map(passes),
        [false, false, false, true, false, true]
    );
}

#[tokio::test]
async fn pause_after_rate_limits_without_a_stated_wait_grows_and_an_answer_ends_that() {
    let mut breaker = client::CircuitBreaker::default();
    let began = Env::seeded(1).now();
    let limit = client::NoAnswer::new(nodeproto::chat::Owner::Key, String::new(), 0);
    let limit = client::NoAnswer { is_rate_limit: true, ..limit };
    let pause_at = |breaker: &mut client::CircuitBreaker, now| {
        breaker.failed(&limit, 9, None, now);
        let client::BreakerDecision::Limited(pause, _) = breaker.admit(9, jiff::Timestamp::UNIX_EPOCH, now) else {
            panic!()
        };
        pause
    };
    let mut pauses = Vec::new();
    while pauses.iter().sum::<Duration>() < SECOND * 60 {
        pauses.push(pause_at(&mut breaker, began + pauses.iter().sum::<Duration>()));
    }
    assert!(pauses.len() < 20 && pauses.is_sorted() && pauses[0] == SECOND / 2, "{pauses:?}");
    breaker.served(9);
    assert_eq!(pause_at(&mut breaker, began + SECOND * 100), SECOND / 2);
}

#[tokio::test]
async fn request_that_never_fits_holds_the_others_for_a_fifth_of_the_time() {
    let mut breaker = client::CircuitBreaker::default();
    let began = Env::seeded(1).now();
    let sent = jiff::Timestamp::UNIX_EPOCH;
    let limit = client::NoAnswer::new(nodeproto::chat::Owner::Key, String::new(), 0);
    let limit = |wait| client::NoAnswer { is_rate_limit: true, wait: Some(wait), ..limit.clone() };
    let mut held_minutes = 0;
    for minute in 0..100 {
        let now = began + SECOND * 60 * minute;
        breaker.served(1000);
        breaker.failed(&limit(Duration::ZERO), 1000, Some(sent), now);
        breaker.failed(&limit(SECOND * 59), 100_000, Some(sent), now);
        held_minutes +=
            usize::from(!matches!(breaker.admit(1000, sent, now + SECOND * 30), client::BreakerDecision::Closed));
    }
    assert!((18..=22).contains(&held_minutes), "{held_minutes}");
}
