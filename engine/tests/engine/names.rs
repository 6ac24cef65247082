//! Any text is a name: of a lease, an account, a budget, a group and a shard.

use std::collections::BTreeSet;

use engine::env::Env;
use engine::{Acquire, Error};
use futures_util::future::join_all;

use crate::elections::{SECOND, TTL};
use crate::processes::Processes;

/// Some differ only in their colons, and some mean something in a subject or a key.
const NAMES: [&str; 12] =
    ["2001:db8::1", "2001:db8:1", "arn:aws:s3:::reports", ":", "::", "a:", ":a", "a", "a.b", "a=3A", "* >\r\n", "é"];

#[tokio::test(start_paused = true)]
async fn lease_of_any_name_is_held_and_listed_under_that_name() {
    let node = Processes::new().open("a").await;
    let names = BTreeSet::from(NAMES.map(|name| format!("lock:{name}")));
    let mut held = Vec::new();
    for name in &names {
        held.push(node.acquire(name, TTL).await.unwrap());
        assert!(matches!(held.last(), Some(Acquire::Held(_))), "{name:?}");
    }
    let listed = node.list("lock").await.unwrap();
    assert_eq!(BTreeSet::from_iter(listed.iter().map(|lease| lease.resource.name().to_owned())), names);
}

#[tokio::test(start_paused = true)]
async fn budgets_and_accounts_of_any_name_count_apart() {
    let node = Processes::new().open("a").await;
    for name in NAMES {
        let budget = node.budget(name, "UTC").await.unwrap();
        for account in NAMES {
            assert_eq!(budget.account(account).charge(1).await.unwrap().unwrap().day.spent, 1, "{name:?} {account:?}");
        }
        assert_eq!(budget.used().await.unwrap().day.spent, NAMES.len() as u64, "{name:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn empty_name_is_refused() {
    let node = Processes::new().open("a").await;
    let budget = node.budget("models", "UTC").await.unwrap();
    for (argument, error) in [
        ("resource", node.acquire("seat:", TTL).await.err()),
        ("budget", node.budget("", "UTC").await.err()),
        ("account", budget.account("").used().await.err()),
        ("group", node.shards("", 0..1).await.err()),
        ("shard", node.shards("orders", [""]).await.err()),
    ] {
        assert!(matches!(&error, Some(Error::BadArgument(error)) if error.what == argument), "{argument}: {error:?}");
    }
}

/// A real broker closes the connection after a subject with a space or a newline, and after one that is too long.
#[tokio::test]
async fn groups_of_any_name_grant_shards_of_any_name_on_a_broker() {
    let env = Env::system();
    let program = engine::embedded().await.unwrap();
    let longest_group = "é".repeat(128);
    let longest_shard = "x".repeat(1019);
    let names = BTreeSet::from_iter(NAMES.into_iter().chain([longest_shard.as_str()]));
    let hold_all = async |group: &str| {
        let mut member = program.shards(group, &names).await.unwrap();
        let mut held = Vec::new();
        while held.len() < names.len() {
            held.push(member.next().await);
        }
        assert_eq!(BTreeSet::from_iter(held.iter().map(|shard| shard.name())), names, "{group:?}");
        drop(held);
        member.leave().await;
    };
    let groups = ["arn:aws:s3:::reports", "a", "a.b", "* >\r\n", &longest_group];
    env.within(env.now() + 60 * SECOND, join_all(groups.map(hold_all))).await.unwrap();
}
