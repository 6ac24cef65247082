//! Three members and 97 client processes with one credential. `.ci/long clients` names a release build in `TESTBED_BUILD`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::StreamExt;

use super::*;

const SEATS: usize = 10_000;
const CLIENTS: usize = 97;
const REPLACED: usize = 30;

/// Waits until exactly this many nodes hold all seats in equal shares. Returns the leader.
async fn balanced(observer: &Node, nodes: usize) -> String {
    let look = async || {
        let (_, all) = observer.get("/query/fleet").await.ok_or("no reply")?;
        let shares =
            Vec::from_iter(all["nodes"].as_array().into_iter().flatten().filter_map(|node| node["seats"].as_u64()));
        let is_even = shares.len() == nodes && shares.iter().all(|share| share.abs_diff((SEATS / nodes) as u64) <= 1);
        let leader =
            all["inventory"]["leader"].as_str().filter(|_| is_even && shares.iter().sum::<u64>() == SEATS as u64);
        leader.map(str::to_owned).ok_or_else(|| format!("{shares:?} {}", all["detail"]))
    };
    observer.wait(ROUTED * 3).every_ms(3000).get(look).await
}

/// The connections of the members' brokers: those with a join credential, and the ends of routes.
async fn connections(members: &[Node]) -> (usize, u64) {
    let (mut clients, mut routes) = (0, 0);
    for member in members {
        let access = member.broker_access("system").unwrap();
        let system = Box::pin(access.connect_options().await.unwrap().connect(access.urls())).await.unwrap();
        let ask = |what| {
            system.request(
                format!("$SYS.REQ.SERVER.{}.{what}", system.server_info().server_id),
                r#"{"auth":true}"#.into(),
            )
        };
        clients += String::from_utf8_lossy(&ask("CONNZ").await.unwrap().payload).matches("\"join-").count();
        routes += serde_json::from_slice::<Value>(&ask("VARZ").await.unwrap().payload).unwrap()["data"]["routes"]
            .as_u64()
            .unwrap();
    }
    (clients, routes)
}

/// Sends a message with its own id until a member accepts it, and waits for its outcome.
async fn deliver(apis: &[(reqwest::Client, String)], token: &str, number: usize) {
    let (mut apis, path) = (apis.iter().cycle().skip(number % 3), format!("seats/s{}/messages", number * 7 % SEATS));
    let wait = || kit::Wait::new(&engine::env::Env::system(), ROUTED * 3).every_ms(2000);
    let message = json!({"id": format!("m{number}"), "text": format!("message {number}")});
    let send = async || {
        let (http, url) = apis.next().unwrap();
        let reply = http.post(format!("{url}/{path}")).bearer_auth(token).json(&message).send().await;
        reply.and_then(|reply| reply.error_for_status()).map_err(|error| error.to_string())
    };
    wait().get(send).await;
    let read = async || {
        let (http, url) = apis.next().unwrap();
        let reply = http.get(format!("{url}/{path}/m{number}")).bearer_auth(token).send().await;
        let reply: Value = reply.map_err(|error| error.to_string())?.json().await.map_err(|error| error.to_string())?;
        reply["outcome"]["end"].as_str().map(str::to_owned).ok_or_else(|| reply.to_string())
    };
    assert_eq!(wait().get(read).await, "done");
}

#[tokio::test]
#[ignore = "a hundred processes of a release build: `.ci/long clients`"]
async fn pool_holds_its_seats_through_the_loss_of_thirty_nodes_and_the_leader() {
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("yes".into())).await);
    let fleet =
        Fleet::with_client_port(dir.path(), &std::env::var("TESTBED_BUILD").expect("run `.ci/long clients`")).await;
    let mut members = Vec::from_iter((0..3).map(|index| fleet.start(index, &[("PROVIDER_KEY", fleet.name(index))])));
    let start = |number| bare_client(&fleet, &format!("c{number}"));
    let mut clients = Vec::from_iter((0..CLIENTS).map(start));
    members[0].shows("/query/fleet", |all| all["nodes"][CLIENTS + 2].is_object()).await;
    assert!(members.iter().all(|node| !node.read("log").contains("broker_down")), "the waiting pool overloads them");
    let providers = json!({"p": {"base_url": provider.url, "model": "m", "api_keys": ["${PROVIDER_KEY}"]}});
    let roles = Value::from_iter((0..SEATS).map(|number| (format!("s{number}"), json!({}))));
    let company = json!({"name": "Acme", "providers": providers, "roles": roles});
    members[0].run(&["config", "apply", "-"], &company.to_string()).await;
    balanced(&members[0], CLIENTS + 3).await;
    assert_eq!(connections(&members).await, (CLIENTS, 24));

    let (env, apis) =
        (members[0].env.clone(), Vec::from_iter(members.iter().map(|it| (it.http.clone(), it.url.clone()))));
    let (is_over, mut killed) = (Cell::new(false), Vec::new());
    let numbers = futures_util::stream::iter((0..).take_while(|_| !is_over.get())).then(async |number| {
        env.sleep(Duration::from_millis(100)).await;
        number
    });
    let load = numbers.map(|number| deliver(&apis, &fleet.token, number)).buffer_unordered(SEATS).count();
    let faults = async {
        members[0].wait(ROUTED).every_ms(1000).until("messages flow", async || provider.requests().len() > 200).await;
        killed.extend(clients.drain(..REPLACED).inspect(|node| node.signal(Signal::KILL)));
        clients.extend((CLIENTS..CLIENTS + REPLACED).map(start));
        clients[CLIENTS - 1].logged("presence_announced", 1).await;
        let leader = balanced(&members[0], CLIENTS + 3).await;
        killed.extend(members.extract_if(.., |member| member.name == leader).inspect(|node| node.signal(Signal::KILL)));
        balanced(&members[0], CLIENTS + 2).await;
        is_over.set(true);
    };
    let (messages, ()) = tokio::join!(Box::pin(load), Box::pin(faults));
    assert_eq!(connections(&members).await, (CLIENTS, 8));

    let mut tenures = BTreeSet::new();
    for node in members.iter().chain(&clients).chain(&killed) {
        let log = node.read("log");
        assert!(!log.contains("seat_lease_lost") && !log.contains("presence_lost"), "{log}");
        for claim in log.lines().filter(|line| line.contains("seat_claimed")) {
            let field = |name| claim.split(' ').find(|field| field.starts_with(name)).expect(claim).to_owned();
            assert!(tenures.insert(["seat=", "token="].map(field)), "a fencing token was given twice: {claim}");
        }
    }
    let mut callers = BTreeMap::new();
    for request in provider.requests() {
        let earlier = callers.insert(request.last().to_owned(), request.key.clone());
        assert!(
            earlier.iter().all(|earlier| killed.iter().any(|node| node.name == *earlier)),
            "{earlier:?} and {} worked one message",
            request.key
        );
    }
    let peak = clients.iter().map(|node| testbed::process::peak_bytes(node.pid().unwrap()).unwrap()).max().unwrap();
    println!("{messages} messages, {} tenures; the largest client node had {} MB", tenures.len(), peak / 1_000_000);
    assert!(callers.len() == messages && tenures.len() > SEATS && peak < 100_000_000);
}
