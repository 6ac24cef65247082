//! Surveys of clusters while their members change.

use std::time::Duration;

use coordproto::jetstream::requests::StorageType;
use serde_json::{Value, json};

use super::*;

/// The first member leads. A member with `-` is silent, with `?` unknown to the leader, and with `~` far behind.
fn group(members: &str) -> Group {
    let mut members = members.split(' ');
    let leader = members.next().unwrap();
    let follower = |member: &str| -> Value {
        let name = member.trim_start_matches(['-', '?', '~']);
        let peer = peer_id(name);
        match &member[..1] {
            "-" => json!({"name": name, "peer": peer, "current": true, "active": 9_000_000_000_u64}),
            "?" => json!({"name": "Server name unknown at this time", "peer": peer, "current": false, "offline": true}),
            "~" => json!({"name": name, "peer": peer, "current": false, "active": 1, "lag": 5000}),
            _ => json!({"name": name, "peer": peer, "current": true, "active": 1}),
        }
    };
    serde_json::from_value(json!({"leader": leader, "replicas": members.map(follower).collect::<Vec<_>>()})).unwrap()
}

fn listed(members: &str) -> Listed {
    Listed::new(members.split(' ').map(str::to_owned), None)
}

/// Every member of `files` announces that list. The only bucket is on `holders`.
fn survey(files: &str, meta: &str, holders: &str) -> Survey {
    let announced = files.split(' ').map(|node| (node.to_owned(), listed(files))).collect();
    let config = StreamConfig::bucket("b", Duration::ZERO, StorageType::File, holders.split(' ').count());
    Survey::new(listed(files), announced, &group(meta), vec![Stream { config, cluster: group(holders) }])
}

fn resized_to(survey: &Survey) -> Option<usize> {
    match survey.next_step()? {
        Step::Resize(streams) => Some(streams[0].replicas),
        step @ (Step::Remove { .. } | Step::Refill) => panic!("{step:?}"),
    }
}

fn removes(survey: &Survey, member: &str) -> bool {
    matches!(survey.next_step(), Some(Step::Remove { peer, .. }) if peer == peer_id(member))
}

const FIVE: &str = "n1 n2 n3 n4 n5";

#[test]
fn peer_id_is_the_one_that_nats_server_reports() {
    assert_eq!(["n1", "n2", "n3"].map(peer_id), ["fjFyEjc1", "44jzkV9D", "BXScrY9i"]);
}

#[test]
fn cluster_that_matches_its_files_needs_nothing_while_a_member_is_away() {
    for members in ["n1 n2 n3", "n1 n2 -n3", "n1 n2 ?n3"] {
        let survey = survey("n1 n2 n3", members, members);
        assert!(survey.differences().is_empty() && survey.next_step().is_none(), "{members}");
    }
}

#[test]
fn five_members_get_five_replicas_when_all_run_and_agree() {
    let mut five = survey(FIVE, FIVE, "n1 n2 n3");
    assert!(five.differences()[""].contains("3 of 5 replicas"));
    assert_eq!(resized_to(&five), Some(5));
    five.announced.insert("n2".to_owned(), listed("n1 n2 n3"));
    assert!(five.differences()["n2"].contains("n2 lists the members n1, n2, n3,"));
    assert_eq!(resized_to(&five), None);
    five.announced.remove("n2");
    assert_eq!(resized_to(&five), None);

    assert_eq!(resized_to(&survey(FIVE, "n1 n2 n3 n4 -n5", "n1 n2 n3")), None);
    let four = survey(FIVE, "n1 n2 n3 n4", "n1 n2 n3");
    assert!(four.differences()["n5"].contains("start n5") && four.next_step().is_none());
}

#[test]
fn explicit_replicas_of_any_member_are_respected() {
    let mut five = survey(FIVE, FIVE, "n1 n2 n3");
    five.announced.get_mut("n4").unwrap().replicas = Some(3);
    assert!(five.differences().is_empty() && five.next_step().is_none());
    five.own.replicas = Some(5);
    assert!(five.differences().contains_key("") && five.next_step().is_none());
}

#[test]
fn bucket_with_one_replica_is_never_resized() {
    assert_eq!(resized_to(&survey("n1 n2 n3", "n1 n2 n3", "n1")), None);
}

#[test]
fn unlisted_member_is_removed_only_when_it_is_gone_and_all_agree() {
    for gone in ["-n3", "?n3"] {
        let mut replaced = survey("n1 n2 n4", &format!("n1 n2 n4 {gone}"), &format!("n1 n2 {gone}"));
        assert!(removes(&replaced, "n3"));
        let name = replaced.differences().into_keys().next().unwrap();
        assert!(replaced.differences()[&name].contains(&format!("run `crewlet retire {name}`")));
        replaced.announced.insert("n2".to_owned(), listed("n1 n2 n3"));
        assert_eq!(replaced.next_step(), None);
        assert_eq!(replaced.retire(&name).unwrap().0, Some(peer_id("n3")));
    }
    let runs = survey("n1 n2 n4", "n1 n2 n3 n4", "n1 n2 n3");
    assert!(runs.differences()["n3"].contains("stop n3 and run") && runs.next_step().is_none());
    assert_eq!(survey("n1 n2 n4", "n1 n2 -n3 n4", "n1 ~n2 -n3").next_step(), None);
}

#[test]
fn bucket_that_lacks_a_replica_is_refilled_before_the_files_agree() {
    for (meta, step) in [("n1 n2 n4", Some(Step::Refill)), ("n1 n2 -n4", None), ("n1 n2", None)] {
        let mut retired = survey("n1 n2 n3", meta, "n1 n2");
        retired.streams[0].config.replicas = 3;
        assert_eq!(retired.next_step(), step, "{meta}");
    }
}

#[test]
fn five_members_become_three_by_fewer_replicas_first() {
    let meta = "n1 n2 n3 -n4 -n5";
    assert_eq!(resized_to(&survey("n1 n2 n3", meta, meta)), Some(3));
    assert!(removes(&survey("n1 n2 n3", meta, "n1 n2 n3"), "n4"));
}

#[test]
fn retire_that_would_weaken_the_cluster_is_refused_with_the_reason() {
    for (files, meta, holders, reason) in [
        ("n1 n2 n3", "n1 n2 n3 n4", "n1 n2 n3", "stop n3 first"),
        ("n1 n2 n3", "n1 n2 -n3", "n1 n2 -n3", "2 of 3 members would remain"),
        (FIVE, "n1 n2 -n3 n4 n5", "n1 n2 -n3", "4 of 5 members would remain"),
        ("n1 n2 n3", "n1 n2 -n3 -n4", "n1 n2 -n3", "most of the members"),
        (FIVE, "n1 n2 -n3 n4 n5 -n6", "n1 n2 -n3 n4 n5", "no running member can take over KV_b"),
        ("n1 n2 n3", "n1 n2 -n3 n4", "n1 ~n2 -n3", "only 1 other replicas of KV_b"),
    ] {
        let refusal = survey(files, meta, holders).retire("n3").unwrap_err();
        assert!(refusal.contains(reason), "{meta}: {refusal}");
    }
    let (id, retired) = survey("n1 n2 n3", "n1 n2 n4", "n1 n2 n4").retire("n3").unwrap();
    assert_eq!((id, retired), (None, Retired { removed: false, members: listed("n1 n2 n4").brokers }));
}
