//! A provider fails for a cause that its status and words do not name, and the node finds it.

use super::tools::skip;
use super::*;

/// The longest wait of a seat between two attempts.
const BACKOFF: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
enum Cause {
    Message,
    Key,
    /// Until the company names another one.
    Model,
    /// For this many requests.
    Outage(u64),
    /// The first request fails.
    Chance,
    /// A bucket of tokens that is empty at first, and has room for a request after two attempts.
    Tokens,
    /// Smaller requests on the node of this name use up a bucket of tokens, and are limited too. The message gets its tokens only if they
    /// wait for it.
    Crowd(&'static str),
    /// The server derives a setting from the message's length, and names only that setting.
    Length,
}

/// The words of [`Cause::Length`].
const OF_A_SETTING: &str = "max_tokens must be at least 1, got -3000";

/// The stated wait for the tokens of the message in a [`Cause::Crowd`].
const CROWD_WAIT: Duration = Duration::from_millis(300);

/// How often other users of the key take those tokens first. That outlasts the patience with an oversized message.
const CROWD_LOSSES: usize = 12;

/// The bucket of a [`Cause::Crowd`].
#[derive(Default)]
struct CrowdedBucket {
    small_requests: usize,
    refusals: usize,
    /// From when it has the tokens of the large request. Each small request takes them again.
    full_at: Option<engine::env::Instant>,
}

impl CrowdedBucket {
    fn reply(&mut self, request: &provider::Request, now: engine::env::Instant, words: &str) -> Reply {
        let limited = |milliseconds| Reply::Raw(429, vec![("retry-after-ms", milliseconds)], words.to_owned());
        if !request.last().ends_with("suspect") {
            self.small_requests += 1;
            if self.small_requests.is_multiple_of(4) {
                return limited("20");
            }
            self.full_at = None;
            return yes();
        }
        if self.refusals >= CROWD_LOSSES && self.full_at.is_some_and(|full_at| now >= full_at) {
            return yes();
        }
        self.refusals += 1;
        self.full_at = Some(now + CROWD_WAIT);
        limited("300")
    }
}

fn yes() -> Reply {
    Reply::Says("yes".to_owned())
}

impl Node {
    /// Repeats a turn of `ada` while it is deferred, at most `most` times. `between` runs after each attempt.
    async fn attempts(&self, text: &str, most: usize, between: impl AsyncFn()) -> Ended {
        for _ in 1..most {
            let ended = self.says(&seat("ada"), text).await;
            between().await;
            if !matches!(ended, Ended::Deferred { .. }) {
                return ended;
            }
            skip(BACKOFF).await;
            self.turns.0.options.env.set_forward(BACKOFF);
        }
        self.says(&seat("ada"), text).await
    }

    /// As [`Node::attempts`], while `bob` sends one message after another through `busy`.
    async fn attempts_in_a_crowd(&self, busy: &Node, text: &str, most: usize) -> Ended {
        let mut ended = Ended::Fenced;
        for _ in 0..most {
            for _ in 0..4 {
                busy.says(&seat("bob"), "work").await;
            }
            let is_over = std::cell::Cell::new(false);
            let crowd = async {
                while !is_over.get() {
                    busy.says(&seat("bob"), "work").await;
                }
            };
            let ada = seat("ada");
            ended = tokio::join!(self.says(&ada, text).inspect(|_| is_over.set(true)), crowd).0;
            if !matches!(ended, Ended::Deferred { .. }) {
                break;
            }
            skip(BACKOFF).await;
        }
        ended
    }

    async fn serves_bob(&self) {
        assert_eq!((self.says(&seat("bob"), "work").await, self.turns.keys_cooling()), (done("yes"), 0));
    }
}

async fn finds(cause: Cause, status: u16, words: String, reserves: bool) {
    let fleet = Fleet::new();
    let (env, mut empty_at) = (fleet.env.clone(), fleet.env.now());
    let (case, mut requests) = (format!("{cause:?} behind {status} {words}, reserves: {reserves}"), 0);
    let mut crowded = CrowdedBucket::default();
    let provider = Provider::start(move |request| {
        requests += 1;
        let fails = match cause {
            Cause::Crowd(_) => return crowded.reply(request, env.now(), &words),
            Cause::Message | Cause::Length => request.last().ends_with("suspect"),
            Cause::Key => request.key == "sk-one",
            Cause::Model => request.body["model"] == "m1",
            Cause::Outage(length) => requests <= length,
            Cause::Chance => requests == 1,
            Cause::Tokens => {
                let refilled = empty_at + Duration::from_millis(150) * request.bytes as u32;
                let is_short = env.now() < refilled;
                empty_at = if is_short { empty_at } else { refilled };
                is_short
            }
        };
        if fails { Reply::Raw(status, vec![("retry-after-ms", "1")], words.clone()) } else { yes() }
    })
    .await;
    let mut company = company(&provider.url);
    company["budget"] = json!({"month": 1_000_000_000, "reserve": reserves});
    company["providers"]["main"]["body"] = json!({"max_tokens": 100_000});
    if matches!(cause, Cause::Crowd(_)) {
        company["providers"]["main"]["api_keys"] = json!(["${ONE}"]);
    }
    let node = fleet.node("n1", &company).await;
    // The attempts move the clock, and the month must stay.
    let month = node.used("ada").await.org.month.window;
    fleet.env.set_forward(fleet.env.wall().duration_until(month.end).unsigned_abs());
    let ends_within = async |most| assert_eq!(node.attempts("suspect", most, async || {}).await, done("yes"), "{case}");
    match cause {
        Cause::Message => {
            // Only its size can make a message the cause of a rate limit.
            let text = "x".repeat(if status == 429 { 8000 } else { 0 }) + "suspect";
            let ended = node.attempts(&text, 26, async || node.serves_bob().await).await;
            assert!(matches!(ended, Ended::Failed { .. }), "{case}: {ended:?}");
            assert_eq!(node.says(&seat("ada"), "next").await, done("yes"), "{case}");
        }
        Cause::Length => {
            let ended = node.attempts("suspect", 4, async || node.serves_bob().await).await;
            assert!(matches!(ended, Ended::Failed { .. }), "{case}: {ended:?}");
            assert_eq!(node.says(&seat("ada"), "next").await, done("yes"), "{case}");
        }
        Cause::Crowd(name) => {
            let other = fleet.node("n2", &company).await;
            let busy = if name == "n2" { &other } else { &node };
            assert_eq!(node.says(&seat("ada"), "an earlier message").await, done("yes"), "{case}");
            let text = "x".repeat(94_000) + "suspect";
            assert_eq!(node.attempts_in_a_crowd(busy, &text, 20).await, done("yes"), "{case}");
            let mut own = provider.requests().into_iter().filter(|request| request.last().ends_with("suspect"));
            assert!(own.all(|request| request.body.to_string().contains("an earlier message")), "{case}: shortened");
        }
        Cause::Key => {
            ends_within(3).await;
            assert_eq!(node.says(&seat("bob"), "work").await, done("yes"), "{case}");
        }
        Cause::Model => {
            assert!(matches!(node.attempts("suspect", 25, async || {}).await, Ended::Deferred { .. }), "{case}");
            assert!(provider.requests().len() <= 25 * 4, "{case}");
            company["providers"]["main"]["model"] = "m2".into();
            node.runtime.publish(applied(&company, ["sk-one", "sk-two"]));
            ends_within(3).await;
        }
        Cause::Outage(length) => ends_within(length as usize + 3).await,
        Cause::Tokens => ends_within(4).await,
        Cause::Chance => {
            ends_within(2).await;
            node.serves_bob().await;
        }
    }
    assert_eq!(super::reservations::settled(&fleet, &node).await, provider.tokens(), "{case}");
}

#[tokio::test]
async fn node_acts_rightly_for_each_hidden_cause_behind_any_status() {
    let draws = Env::seeded(std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap()));
    let drawn = [(); 4].map(|()| 400 + draws.below(200) as u16);
    for status in [400, 401, 402, 403, 404, 413, 429, 500].into_iter().chain(drawn) {
        let causes = [Cause::Message, Cause::Key, Cause::Model, Cause::Outage(2 + draws.below(12)), Cause::Chance];
        // Behind a status that blames the request, a bucket cannot be told from a request that is too large.
        let of_tokens = [429, 500].contains(&status).then_some(Cause::Tokens).into_iter();
        let crowds = ["n1", "n2"].map(Cause::Crowd).into_iter().filter(|_| status == 429);
        for cause in causes.into_iter().chain(of_tokens).chain(crowds) {
            Box::pin(finds(cause, status, format!("{:x}", draws.random()), draws.below(2) == 0)).await;
        }
    }
    // Words about a setting prove nothing either.
    for status in [400, 422] {
        for cause in [Cause::Length, Cause::Model, Cause::Outage(2 + draws.below(12)), Cause::Chance] {
            Box::pin(finds(cause, status, OF_A_SETTING.to_owned(), draws.below(2) == 0)).await;
        }
    }
}

#[tokio::test]
async fn message_that_a_filter_or_a_limit_always_refuses_ends_and_cools_no_key() {
    // Five attempts take two minutes.
    for (status, bytes, attempts) in [(403, 200, 1), (429, 130_000, 5)] {
        let refusal = move || Reply::Raw(status, vec![("retry-after", "60")], "no".to_owned());
        let provider =
            Provider::start(move |request| if request.last().len() > bytes { refusal() } else { yes() }).await;
        let fleet = Fleet::new();
        let node = fleet.node("n1", &company(&provider.url)).await;
        let ended = node.attempts(&"a".repeat(bytes), attempts, async || node.serves_bob().await).await;
        assert!(matches!(ended, Ended::Failed { .. }), "{status}: {ended:?}");
        node.serves_bob().await;
    }
}

#[tokio::test]
async fn oversized_message_ends_although_each_refusal_uses_up_the_limit() {
    let mut is_used_up = false;
    let provider = Provider::start(move |request| {
        let is_large = request.last().len() > 100_000;
        if std::mem::replace(&mut is_used_up, is_large) || is_large {
            Reply::Raw(429, vec![("retry-after-ms", "1")], String::new())
        } else {
            yes()
        }
    })
    .await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    let ended = node.attempts(&"a".repeat(100_000), 26, async || {}).await;
    assert!(matches!(ended, Ended::Failed { .. }) && node.turns.keys_cooling() == 0, "{ended:?}");
}

#[tokio::test]
async fn failure_that_may_pass_ends_no_message_early_although_short_requests_work() {
    // The status of each key, the provider's wait, and the attempts within the patience.
    for (statuses, wait, attempts) in [([503, 503], "1", 18), ([429, 429], "1200", 36), ([403, 503], "1", 18)] {
        let provider = Provider::start(move |request| match request.last().ends_with("work") {
            true => {
                Reply::Raw(statuses[usize::from(request.key == "sk-two")], vec![("retry-after", wait)], String::new())
            }
            false => yes(),
        })
        .await;
        let fleet = Fleet::new();
        let node = fleet.node("n1", &company(&provider.url)).await;
        assert!(matches!(node.attempts("work", attempts, async || {}).await, Ended::Deferred { .. }), "{statuses:?}");
        assert!(
            matches!(node.attempts("work", attempts + 10, async || {}).await, Ended::Failed { .. }),
            "{statuses:?}"
        );
    }
}

#[tokio::test]
async fn message_beside_one_that_fails_alone_does_not_wait_for_the_verdict() {
    let provider =
        Provider::start(|request| if request.last().contains("large") { Reply::Limited("60") } else { yes() }).await;
    let fleet = Fleet::new();
    fleet.send(&["small", "large"]).await;
    let _holder = fleet.holder(1, &company(&provider.url)).await;
    assert_eq!(fleet.outcome("small").await.reply.as_deref(), Some("yes"));
}

#[tokio::test]
async fn message_behind_an_oversized_one_waits_under_two_minutes() {
    for keys in [json!(["${ONE}"]), json!(["${ONE}", "${TWO}"])] {
        let limited = || Reply::Fails(429, "no".to_owned());
        let provider = Provider::start(move |request| if request.bytes > 100_000 { limited() } else { yes() }).await;
        let fleet = Fleet::new();
        let mut company = company(&provider.url);
        company["providers"]["main"]["api_keys"] = keys;
        let holder = fleet.holder(1, &company).await;
        for earlier in ["one", "two", "three"] {
            fleet.send(&[earlier]).await;
            fleet.outcome(earlier).await;
        }
        let fleet_store = &holder.node.fleet_store;
        let large = Delivery { at: fleet.env.wall(), ..delivery(&"x".repeat(130_000)) };
        crewlet_state::mail::post::send(fleet_store, "ada", None, &large).await.unwrap();
        // The next message joins a turn that has already been limited.
        holder.waits_for(&fleet, Reason::Outage).await;
        fleet.send(&["next"]).await;
        let mut skipped = Duration::ZERO;
        while !provider.requests().iter().any(|request| request.bytes < 100_000 && request.last().ends_with("next")) {
            assert!(skipped < Duration::from_secs(120), "the next message still waits");
            skip(Duration::from_millis(250)).await;
            skipped += Duration::from_millis(250);
            fleet.env.sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(fleet.outcome("d1").await.end, nodeproto::record::outcome::End::DeadLetter);
    }
}

#[tokio::test]
async fn garbled_call_gets_the_same_request_again() {
    let mut replies = [yes(), Reply::Fails(500, "Failed to parse tool call".to_owned()), yes(), yes()].into_iter();
    let (fleet, provider) = (Fleet::new(), Provider::start(move |_| replies.next().unwrap()).await);
    let node = fleet.node("n1", &company(&provider.url)).await;
    for text in ["one", "two"] {
        assert_eq!(node.says(&seat("ada"), text).await, done("yes"));
    }
    assert_eq!(provider.requests()[3].body, provider.requests()[1].body);
}

#[tokio::test]
async fn key_that_cannot_afford_the_request_yields_to_the_funded_one() {
    let poor = || Reply::Fails(402, "This request requires more credits, or fewer max_tokens.".to_owned());
    let provider = Provider::start(move |request| if request.key == "sk-one" { poor() } else { yes() }).await;
    let fleet = Fleet::new();
    let node = fleet.node("n1", &company(&provider.url)).await;
    assert_eq!(node.attempts("work", 3, async || {}).await, done("yes"));
    node.serves_bob().await;
}

#[tokio::test]
async fn ten_seats_under_one_request_a_second_are_spaced_and_cool_no_key() {
    let fleet = Fleet::new();
    let (env, mut free_from) = (fleet.env.clone(), fleet.env.now());
    let provider = Provider::start(move |_| {
        if env.now() < free_from {
            return Reply::Limited("1");
        }
        free_from = env.now() + Duration::from_secs(1);
        yes()
    })
    .await;
    let (mut company, handles) = (company(&provider.url), Vec::from_iter((0..10).map(|nth| format!("s{nth}"))));
    company["providers"]["main"]["api_keys"] = json!(["${ONE}"]);
    company["roles"] = Value::from_iter(handles.iter().map(|handle| (handle.clone(), json!({}))));
    let node = fleet.node("n1", &company).await;
    join_all(handles.iter().map(async |handle| {
        let is_done = async || node.says(&seat(handle), "work").await == done("yes");
        fleet.within(SOON * 2).until("the seat has its reply", is_done).await;
    }))
    .await;
    // Without spacing, each second has a request of every seat that waits: 55 in all.
    assert!(provider.requests().len() < 35 && node.turns.keys_cooling() == 0, "{} requests", provider.requests().len());
}
