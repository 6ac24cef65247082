//! Seats that ask each other, as a node works them: inboxes, journals and a provider.

use coordproto::record::channel::Channel;
use crewlet_state::observe::activity::Activity;
use crewlet_state::observe::changes::Changes;
use engine::store::faulty::BucketVerb;
use nodeproto::record::chain::{ASKS_MAX, DEPTH_MAX};
use nodeproto::record::outcome::{CallResult, End};

use super::held::{has_result, results};
use super::provider::Request;
use super::*;
use crate::inbox::{self, Agents, Found, Inboxes};
use crate::seats::brake::Brakes;

/// A node that holds seats. Dropping it is the death of its process.
pub(super) struct Holder {
    pub(super) fleet_store: FleetStore,
    _working: Vec<Task<()>>,
}

/// `ada`, `bob` and `eve`, who may all ask each other.
pub(super) fn colleagues(url: &str) -> Value {
    let mut company = company(url);
    for (seat, asks) in [("ada", ["bob", "eve"]), ("bob", ["ada", "eve"]), ("eve", ["ada", "bob"])] {
        company["roles"][seat]["asks"] = json!(asks);
    }
    company
}

pub(super) fn asks(seat: &str) -> Reply {
    Reply::Calls("ask_seat", json!({"seat": seat, "message": "How many?"}))
}

pub(super) fn says(text: &str) -> Reply {
    Reply::Says(text.to_owned())
}

pub(super) fn handle(request: &Request) -> &str {
    &request.body["messages"][0]["content"].as_str().unwrap().split("Your handle is ").nth(1).unwrap()[..3]
}

/// `ada` asks `bob` when an operator writes, and `bob` does this.
pub(super) async fn bob_does(mut reply: impl FnMut(&Request) -> Reply + Send + 'static) -> Provider {
    Provider::start(move |request| match handle(request) {
        "ada" if request.last().starts_with("From operator") => asks("bob"),
        "ada" => says("noted"),
        _ => reply(request),
    })
    .await
}

/// The texts of the deliveries that a seat got from seats, without their first line and the question of an answer.
fn heard(provider: &Provider, seat: &str) -> Vec<String> {
    let requests = provider.requests();
    let from_seats =
        requests.iter().filter(|request| handle(request) == seat && request.last().starts_with("From seat:"));
    from_seats
        .map(|request| request.last().split_once('\n').unwrap().1.replace("[Your question:]\n> How many?\n", ""))
        .collect()
}

impl Fleet {
    pub(super) async fn holding(&self, token: u64, seats: &[&str], company: &Value) -> Holder {
        let Node { turns, runtime, fleet_store, local, waits, .. } = self.node(&format!("n{token}"), company).await;
        let env = &self.env;
        let brakes = Brakes::new(env.clone(), fleet_store.clone(), Changes::new(env.clone(), fleet_store.clone()));
        let agents = Agents { turns, brakes, activity: Activity::new(env.clone()) };
        let inboxes = Inboxes::new(
            env.clone(),
            fleet_store.clone(),
            runtime,
            4,
            waits,
            inbox::SkipLog::new(env, &fleet_store, &local),
        );
        let work = |handle: &&str| {
            let (inboxes, agents, seat) = (inboxes.clone(), agents.clone(), Seat::new(*handle, token, []));
            tasks::spawn(async move { inboxes.work(&seat, &agents).await })
        };
        Holder { fleet_store, _working: seats.iter().map(work).collect() }
    }

    /// Waits until no delivery waits, and returns the channels.
    pub(super) async fn at_rest(&self, Holder { fleet_store, .. }: &Holder) -> Vec<Channel> {
        let by = self.env.now() + SOON * 4;
        while !fleet_store.inbox().seats_waiting().await.unwrap().is_empty() {
            assert!(self.env.now() < by, "deliveries wait");
            self.env.sleep(Duration::from_millis(10)).await;
        }
        fleet_store.channels().list().await.unwrap().into_iter().map(|row| row.record).collect()
    }

    /// Lets `ada` ask while no node holds `bob`. Returns her node and the ask's id.
    pub(super) async fn asked(&self, company: &Value) -> (Holder, String) {
        let ada = self.holding(1, &["ada"], company).await;
        self.send(&["go"]).await;
        let call = self.outcome("go").await.calls.remove(0);
        (ada, format!("ask-{}-1", &call.id[..16]))
    }
}

#[tokio::test]
async fn ask_runs_alone_and_its_reply_reaches_only_the_asker() {
    let provider = bob_does(|request| says(if request.last().contains("private") { "hush" } else { "seven" })).await;
    let (fleet, mut company) = (Fleet::new(), company(&provider.url));
    company["roles"]["bob"] = json!({"asks": ["ada"]});
    company["roles"]["ada"] = json!({"title": "Counter", "asks": ["bob"], "tools": []});
    let fleet_store = fleet.join("sender").await;
    let private = async |id: &str| {
        crewlet_state::mail::post::send(&fleet_store, "bob", None, &Delivery { id: id.into(), ..delivery("private") })
            .await
    };
    assert_eq!(private("before").await, Ok(true));
    let (ada, id) = fleet.asked(&company).await;
    assert_eq!(private("after").await, Ok(true));
    let _bob = fleet.holding(2, &["bob"], &company).await;

    let channels = fleet.at_rest(&ada).await;
    assert_eq!(channels.iter().map(|c| (&c.id, c.is_open(), c.messages)).collect::<Vec<_>>(), [(&id, false, 2)]);
    assert_eq!(heard(&provider, "bob"), [format!("[{id}: your reply goes to ada as the answer.]\nHow many?")]);
    assert_eq!(heard(&provider, "ada"), [format!("[The answer to {id}:]\nseven")]);
    let requests = provider.requests();
    let offered = |seat| &requests.iter().rfind(|request| handle(request) == seat).unwrap().body;
    let seat = &offered("bob")["tools"][0]["function"]["parameters"]["properties"]["seat"];
    assert_eq!((&seat["enum"], &seat["description"]), (&json!(["ada"]), &json!("The seat to ask: ada (Counter).")));
    assert_eq!(offered("ada")["tools"][0]["function"]["name"], "ask_seat", "`tools` does not hide it");
    let past = offered("ada")["messages"][1]["content"].as_str().unwrap();
    assert!(past.ends_with(&format!("go\n\n[You asked bob, as {id}: How many?]")), "{past}");
}

#[tokio::test]
async fn bad_call_is_a_result_for_the_model_and_opens_nothing() {
    let cases = [
        (json!({"seat": "eve", "message": "x"}), "you may ask only these seats: bob"),
        (json!({"seat": "ada", "message": "x"}), "you may ask only these seats: bob"),
        (json!({"seat": "bob"}), "missing field `message`"),
        (json!({"seat": "bob", "message": " "}), "the message is empty"),
        (json!({"seat": "bob", "message": "x".repeat((64 << 10) + 1)}), "at most 64 KiB"),
        (json!(7), "an object with the texts seat and message"),
    ];
    let mut calls = cases.clone().into_iter();
    let provider =
        Provider::start(move |_| calls.next().map_or_else(|| says("no"), |(call, _)| Reply::Calls("ask_seat", call)))
            .await;
    let (fleet, mut company) = (Fleet::new(), company(&provider.url));
    company["roles"]["ada"]["asks"] = json!(["bob"]);
    let (ada, _) = fleet.asked(&company).await;
    let outcome = fleet.outcome("go").await;
    assert_eq!((outcome.end, results(&outcome)), (End::Done, vec![("ask_seat", CallResult::Error); cases.len()]));
    for (request, (_, why)) in provider.requests()[1..].iter().zip(cases) {
        assert!(request.last().starts_with("Nothing was asked") && request.last().contains(why), "{}", request.last());
    }
    assert_eq!(fleet.at_rest(&ada).await, []);
}

#[tokio::test]
async fn seat_that_asks_on_answers_after_its_last_own_answer() {
    let (mut calls, mut answers) = (0, 0);
    let provider = bob_does(move |request| match (handle(request), request.last()) {
        ("eve", _) => says("three"),
        (_, text) if text.starts_with("From seat:eve") => {
            answers += 1;
            says(&format!("{}", 3 * answers))
        }
        _ => {
            calls += 1;
            if calls <= 2 { asks("eve") } else { says("I wait") }
        }
    })
    .await;
    let (fleet, company) = (Fleet::new(), colleagues(&provider.url));
    let (ada, id) = fleet.asked(&company).await;
    let _others = fleet.holding(2, &["bob", "eve"], &company).await;
    assert!(fleet.at_rest(&ada).await.iter().all(|channel| !channel.is_open()));
    assert_eq!(heard(&provider, "ada"), [format!("[The answer to {id}:]\n6")]);
    let onward = format!("[{id}: your reply goes to ada as the answer, unless you wait for further answers.]\n");
    let answers = heard(&provider, "bob").split_off(1);
    assert!(answers.len() == 2 && answers.iter().all(|answer| answer.starts_with(&onward)), "{answers:?}");
}

#[tokio::test]
async fn agents_that_ask_upon_every_message_stop_at_the_limits() {
    let provider = Provider::start(|request| match (has_result(request), handle(request)) {
        (true, _) => says("I asked"),
        (false, "ada") => asks("bob"),
        (false, _) => asks("ada"),
    })
    .await;
    let fleet = Fleet::new();
    let node = fleet.holding(1, &["ada", "bob"], &colleagues(&provider.url)).await;
    fleet.send(&["go"]).await;
    let channels = fleet.at_rest(&node).await;
    assert_eq!((channels.len(), channels.iter().filter(|channel| channel.is_open()).count()), (ASKS_MAX, 0));
    assert_eq!(heard(&provider, "ada").len() + heard(&provider, "bob").len(), 2 * ASKS_MAX);
    let chains = node.fleet_store.chains().list().await.unwrap();
    assert_eq!(chains[0].record.asks.iter().map(|link| link.depth).max(), Some(DEPTH_MAX));
    for why in ["4 asks already wait for each other", "all of its 20 asks"] {
        assert!(provider.requests().iter().any(|request| request.last().contains(why)), "{why}");
    }
}

#[tokio::test]
async fn asker_learns_of_a_dead_letter_and_its_replay_passes_no_closed_channel() {
    let provider = bob_does(|request| match request.last() {
        "Reply with OK." => says("OK"),
        _ => Reply::Fails(400, "this input is invalid".to_owned()),
    })
    .await;
    let (fleet, company) = (Fleet::new(), colleagues(&provider.url));
    let (ada, id) = fleet.asked(&company).await;
    let _bob = fleet.holding(2, &["bob"], &company).await;
    fleet.at_rest(&ada).await;
    assert_eq!(heard(&provider, "ada"), [format!("[No answer to {id} comes from bob: its turn failed.]")]);

    let before = provider.requests().len();
    assert_eq!(inbox::replay(&ada.fleet_store, "bob", &id).await, Ok(true));
    fleet.at_rest(&ada).await;
    let Ok(Found::Ended(outcome)) = inbox::find(&ada.fleet_store, "bob", &id).await else { panic!("no outcome") };
    assert_eq!((outcome.end, outcome.error.as_deref()), (End::Dropped, Some("its channel is closed")));
    assert_eq!(provider.requests().len(), before);
}

#[tokio::test]
async fn asker_learns_of_a_drop() {
    let (provider, fleet) = (bob_does(|_| says("seven")).await, Fleet::new());
    let (ada, id) = fleet.asked(&colleagues(&provider.url)).await;
    assert_eq!(inbox::discard(&fleet.env, &ada.fleet_store, "bob", &id, "grace").await, Ok(true));
    fleet.at_rest(&ada).await;
    assert_eq!(
        heard(&provider, "ada"),
        [format!("[No answer to {id} comes from bob: the message to it was dropped.]")]
    );
}

/// Each write of the protocol fails once with its process: before it is stored, and after.
#[tokio::test]
async fn death_at_any_write_leaves_one_ask_and_one_answer() {
    let writes = [("chain.", 1), ("ask-", 1), ("wait.bob.ask-", 1), ("ask-", 2), ("wait.ada.answer-", 1), ("ask-", 3)];
    let cases = writes.into_iter().flat_map(|write| [(write, Fault::DropRequest), (write, Fault::DropReply)]);
    join_all(cases.map(async |((key, nth), fault)| {
        let (provider, fleet) = (bob_does(|_| says("seven")).await, Fleet::new());
        let (company, (dies, died)) = (colleagues(&provider.url), tokio::sync::oneshot::channel());
        let first = fleet.holding(1, &["ada", "bob"], &company).await;
        fleet.send(&["go"]).await;
        let (mut seen, mut dies) = (0, Some(dies));
        fleet.store.choose(move |call| {
            seen += usize::from(call.verb == BucketVerb::Put && call.about.starts_with(key));
            if seen < nth {
                return Fault::None;
            }
            dies.take().map_or(Fault::DropRequest, |dies| dies.send(()).map(|()| fault).unwrap())
        });
        fleet.env.within(fleet.env.now() + SOON * 4, died).await.expect(key).unwrap();
        drop(first);
        fleet.store.choose(|_| Fault::None);

        let next = fleet.holding(2, &["ada", "bob"], &company).await;
        let (channels, case) = (fleet.at_rest(&next).await, format!("{key} {nth} {fault:?}"));
        assert_eq!(channels.iter().map(Channel::is_open).collect::<Vec<_>>(), [false], "{case}");
        assert_eq!(results(&fleet.outcome("go").await), [("ask_seat", CallResult::Ok)], "{case}");
        // A turn without a tool call may run again after a death, with the same delivery.
        let mut heard = [heard(&provider, "bob"), heard(&provider, "ada")];
        heard.iter_mut().for_each(Vec::dedup);
        assert!(heard[0].len() == 1 && heard[1].len() == 1 && heard[1][0].ends_with("\nseven"), "{case}: {heard:?}");
    }))
    .await;
}
