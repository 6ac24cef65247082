//! The role `data` on three real nodes: a batch that two nodes take, and a node that missed many events.

use std::time::Duration;

use crewlet_state::database::{Database, EventQuery};
use engine::env::Env;
use kit::provider::{Provider, Reply};
use kit::{Fleet, Node};
use rustix::process::Signal;
use serde_json::{Value, json};

/// The ids of a page that has no gap.
async fn ids(node: &Node, query: &str) -> Result<Vec<String>, String> {
    match node.get(&format!("/query/events?{query}")).await {
        Some((200, page)) if page["gaps"].is_null() => {
            Ok(page["events"].as_array().unwrap().iter().map(|row| row["id"].as_str().unwrap().to_owned()).collect())
        }
        other => Err(format!("{other:?}")),
    }
}

/// Waits until a page has this many events.
async fn listed(node: &Node, query: &str, count: usize) -> Vec<String> {
    node.eventually(async || {
        let ids = ids(node, query).await?;
        if ids.len() == count { Ok(ids) } else { Err(format!("{query}: {ids:?}")) }
    })
    .await
}

#[tokio::test]
async fn batch_that_two_data_nodes_take_is_kept_once() {
    const TURNS: &str = "type=turn_ended";
    const APPLIES: &str = "type=config_revision_applied&source=n3";
    let (dir, provider) = (tempfile::tempdir().unwrap(), Provider::start(|_| Reply::Says("done".to_owned())).await);
    let mut fleet = Fleet::new(dir.path(), 3);
    for (file, roles) in
        fleet.files.iter_mut().zip([json!(["data"]), json!(["data"]), json!(["seats", "workers", "ingress"])])
    {
        file["node"]["roles"] = roles;
    }
    let Ok([one, two, mut node]) = <[Node; 3]>::try_from(fleet.start_all().await) else { panic!("three nodes") };
    let providers = json!({"p": {"base_url": provider.url, "model": "m", "api_keys": ["a-key"]}});
    let company = json!({"name": "Acme", "providers": providers, "roles": {"ada": {}}});
    node.succeeds(&["config", "apply", "-"], &company.to_string()).await;
    let applies = listed(&node, APPLIES, 1).await;
    for data in [&one, &two] {
        assert_eq!(listed(data, APPLIES, 1).await, applies);
    }

    // Their brokers run on, and hold each offer for them. The node offers the batch to one, and then to the other.
    for data in [&one, &two] {
        data.signal(Signal::STOP);
    }
    let offers = |log: &str| {
        let unanswered = |name: &str| log.lines().any(|line| line.contains("batch_not_taken") && line.contains(name));
        ["node n1 did not answer", "node n2 did not answer"].map(unanswered)
    };
    let from = node.read("log").len();
    node.succeeds(&["seats", "send", "ada", "hello"], "").await;
    node.eventually(
        async || if offers(&node.read("log")[from..]) == [true; 2] { Ok(()) } else { Err("offers".into()) },
    )
    .await;
    for data in [&one, &two] {
        data.signal(Signal::CONT);
    }

    // A node logs the loss after it has written the batch and deleted its copy.
    let lost = || [&one, &two].map(|data| data.read("log").contains("custody_lost"));
    node.eventually(async || if lost().contains(&true) { Ok(()) } else { Err("no node has lost".to_owned()) }).await;
    let (keeper, turn) = node
        .eventually(async || {
            let (first, second, all) = (ids(&one, TURNS).await?, ids(&two, TURNS).await?, ids(&node, TURNS).await?);
            assert!(!first.iter().any(|id| second.contains(id)), "both keep a turn: {first:?} {second:?}");
            match all.first() {
                Some(turn) if first.len() + second.len() == all.len() => {
                    Ok((if first.contains(turn) { &one } else { &two }, turn.clone()))
                }
                _ => Err(format!("{first:?} {second:?} {all:?}")),
            }
        })
        .await;
    for through in [keeper, &node] {
        let event = node
            .eventually(async || match through.get(&format!("/events/{turn}")).await {
                Some((200, event)) => Ok(event),
                other => Err(format!("{other:?}")),
            })
            .await;
        assert_eq!((&event["source"], &event["payload"]["seat"]), (&json!("n3"), &json!("ada")));
    }
    for through in [&one, &two, &node] {
        assert_eq!(listed(through, APPLIES, 1).await, applies);
    }

    node.signal(Signal::KILL);
    node.ended().await;
    let local = Database::open(&node.home.join("node.db"), Env::system()).await.unwrap();
    assert_eq!(local.events(&EventQuery { limit: 10, ..EventQuery::default() }).await.unwrap(), []);
}

#[tokio::test]
async fn nodes_that_missed_1500_events_get_them_all() {
    const COUNT: usize = 1500;
    let (dir, env) = (tempfile::tempdir().unwrap(), Env::system());
    let mut fleet = Fleet::new(dir.path(), 3);
    fleet.files[2]["node"]["roles"] = json!(["seats"]);
    let file = fleet.home(0).join("node.db");
    Database::open(&file, env.clone()).await.unwrap().close().await;
    let fill = format!(
        "WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {COUNT})
         INSERT INTO events SELECT 'evt-' || n, 'config_reloaded', 'gone', {} + n, 0, '', 'null' FROM numbers",
        (env.wall() - Duration::from_secs(3600)).as_nanosecond()
    );
    rusqlite::Connection::open(&file).unwrap().execute_batch(&fill).unwrap();

    let expected: Vec<Value> = (1..=COUNT).rev().map(|number| json!(format!("evt-{number}"))).collect();
    for node in &fleet.start_all().await {
        node.eventually(async || {
            let (_, told) =
                node.crewlet(&["events", "--source", "gone", "--limit", "2000", "--output", "json"], "").await;
            let page: Value = serde_json::from_str(&told).map_err(|error| error.to_string())?;
            let ids: Vec<Value> =
                page["events"].as_array().into_iter().flatten().map(|row| row["id"].clone()).collect();
            if ids == expected { Ok(()) } else { Err(format!("{} events", ids.len())) }
        })
        .await;
    }
}
