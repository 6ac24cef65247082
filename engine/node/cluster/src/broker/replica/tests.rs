//! The proof, on the files of a real member.

use std::time::Duration;

use coordproto::jetstream::ages::change_age;
use coordproto::jetstream::requests::{StorageType, StreamConfig};

use super::*;

#[test]
fn records_that_expired_before_their_age_was_raised_are_not_expected() {
    let (hour, at) = (Duration::from_secs(3600), |hours: i64| Timestamp::from_second(hours * 3600).unwrap());
    let mut config = StreamConfig::bucket("b", hour * 2, StorageType::File, 3);
    change_age(&mut config, hour * 20, at(100));
    change_age(&mut config, hour * 50, at(100));
    let (mut settings, mut replica) = (serde_json::to_value(config).unwrap(), Replica::default());
    (settings["Created"], settings["compression"]) = (at(90).to_string().into(), "none".into());
    replica.expect(&serde_json::from_value(settings).unwrap(), &[(5, at(97)), (9, at(99))], at(101));
    assert_eq!(replica.kept_from, 9);
}

#[test]
fn index_of_a_log_is_rebuilt_only_without_a_snapshot() {
    let group = |name: &str, snapshot_index| (name.to_owned(), Replica { snapshot_index, ..Replica::default() });
    let proof = Proof { groups: [group("a", 0), group("b", 8)].into(), ..Proof::default() };
    let stale_indexes = vec![Path::new(LOGS).join("a/msgs/index.db")];
    assert_eq!(proof.finish(true, false), (Findings::new(), Repairs { stale_indexes, tombstones: Vec::new() }));
}

/// A replica without blocks, whose snapshot lists the records 5 and 6.
fn behind_its_snapshot() -> Replica {
    let snapshot = Sequences::decode(&[42, 1, 2, 0, 5, 6, 0, 0]).unwrap();
    Replica { snapshot, vouched: 6, snapshot_written: Some(SystemTime::UNIX_EPOCH + HOUR), ..Replica::default() }
}

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn tombstone_is_written_only_if_every_record_is_accounted_for() {
    let [older, younger] = [Duration::ZERO, HOUR * 2].map(|time| Some(SystemTime::UNIX_EPOCH + time));
    for (case, replica, is_written) in [
        ("expired", Replica { kept_from: u64::MAX, gone_through: 6, ..behind_its_snapshot() }, true),
        ("perhaps expired", Replica { kept_from: u64::MAX, gone_through: 5, ..behind_its_snapshot() }, false),
        ("replaced", Replica { hidden: 2, last_block_created: younger, ..behind_its_snapshot() }, true),
        ("one is lost", Replica { hidden: 1, last_block_created: younger, ..behind_its_snapshot() }, false),
        ("an emptied block", Replica { hidden: 2, last_block_created: older, ..behind_its_snapshot() }, false),
        ("perhaps purged", Replica { purged_through: 6, last_block_created: younger, ..behind_its_snapshot() }, false),
        (
            "compressed",
            Replica { purged_through: 6, gone_through: 6, is_unreadable: true, ..behind_its_snapshot() },
            false,
        ),
    ] {
        let streams = [("s".to_owned(), "g".to_owned())].into();
        let (found, repairs) =
            Proof { groups: [("g".to_owned(), replica)].into(), streams, ..Proof::default() }.finish(true, false);
        assert!(
            found.is_empty() && repairs.stale_indexes.contains(&Path::new(STREAMS).join("s").join(INDEX)),
            "{case}"
        );
        assert_eq!(repairs.tombstones, Vec::from_iter(is_written.then(|| ("s".to_owned(), 6))), "{case}");
    }
}

#[test]
fn index_of_a_stream_behind_its_log_is_rebuilt_only_after_a_crash() {
    let rebuilt = |was_stopped_in_order| {
        let replica = Replica { snapshot_index: 1, present: 2, highest: 6, vouched: 9, ..behind_its_snapshot() };
        let streams = [("s".to_owned(), "g".to_owned())].into();
        let proof = Proof { groups: [("g".to_owned(), replica)].into(), streams, ..Proof::default() };
        proof.finish(true, was_stopped_in_order).1.stale_indexes.len()
    };
    assert_eq!([false, true].map(rebuilt), [1, 0]);
}

#[test]
fn purge_of_many_keys_excuses_only_the_records_before_its_bound() {
    let loss = |purged_through| Replica { purged_through, highest: 6, ..behind_its_snapshot() }.loss();
    assert_eq!(loss(5).as_deref(), Some("its blocks lack at least 1 of the records in its Raft snapshot"));
    assert_eq!(loss(6), None);
}

mod brokers {
    use std::fs;
    use std::path::{Path, PathBuf};
    use std::time::Duration;

    use async_nats::Client;
    use engine::broker::{ClusterMember, ClusterOptions, EmbeddedCluster};
    use engine::env::Env;
    use serde_json::{Value, json};

    use crate::broker::blocks::{self, LOGS, STREAMS};
    use crate::broker::damage::{Checks, check};

    const STREAM: &str = "KV_crewlet_test";
    const CHECKS: Checks =
        Checks { knows_format: true, is_synced: true, is_member: true, confirms_acceptance: false, is_restart: false };

    /// Repeats a request until its reply is as expected.
    async fn ask(client: &Client, subject: &str, body: &Value, holds: impl Fn(&Value) -> bool) -> Value {
        let env = Env::system();
        let by = env.now() + Duration::from_secs(90);
        loop {
            let reply = client.request(subject.to_owned(), body.to_string().into()).await;
            let reply = reply.map(|reply| serde_json::from_slice::<Value>(&reply.payload).unwrap());
            if reply.as_ref().is_ok_and(|reply| reply["error"].is_null() && holds(reply)) {
                return reply.unwrap();
            }
            assert!(env.now() < by, "{subject}: {reply:?}");
            env.sleep(Duration::from_millis(100)).await;
        }
    }

    async fn write(client: &Client, keys: impl Iterator<Item = u32>) {
        for key in keys {
            ask(client, &format!("k.{key}"), &json!("x".repeat(4000)), |_| true).await;
        }
    }

    /// Waits until the third member has this many records.
    async fn stored(cluster: &EmbeddedCluster, records: u64) {
        stored_on(&cluster.members()[2], records).await;
    }

    async fn stored_on(member: &ClusterMember, records: u64) {
        let client = Box::pin(member.system.connect_once()).await.unwrap();
        let subject = format!("$SYS.REQ.SERVER.{}.JSZ", client.server_info().server_id);
        let has_them =
            |jsz: &Value| jsz["data"]["account_details"][0]["stream_detail"][0]["state"]["messages"] == records;
        ask(&client, &subject, &json!({"account": "CREWLET", "streams": true}), has_them).await;
    }

    /// What a start finds without this file, with a clock that is `hours` ahead.
    fn without(home: &Path, file: &Path, hours: u64) -> String {
        let (file, aside) = (home.join(file), home.join("aside"));
        fs::rename(&file, &aside).unwrap();
        let now = Env::system().wall() + Duration::from_secs(hours * 3600);
        let found = check(home, CHECKS, now).err();
        fs::rename(aside, file).unwrap();
        found.map(|error| error.to_string()).unwrap_or_default()
    }

    fn last_log_block(home: &Path) -> blocks::Block {
        let is_log = |block: &blocks::Block| {
            let settings = fs::read_to_string(home.join(LOGS).join(&block.stream).join("meta.inf"));
            settings.is_ok_and(|settings| settings.contains(STREAM))
        };
        blocks::list(home).unwrap().into_iter().rfind(is_log).unwrap()
    }

    /// A server tries to write a snapshot when it stops. Without one, its log replaces every lost block.
    async fn restart_with_a_snapshot(cluster: &EmbeddedCluster, member: &ClusterMember) {
        for _ in 0..3 {
            member.terminate().await.unwrap();
            let group = member.directory.join(LOGS).join(last_log_block(&member.directory).stream);
            let has_snapshot = !blocks::names(&group.join("snapshots")).unwrap().is_empty();
            member.start().await.unwrap();
            cluster.ready(Duration::from_secs(90)).await.unwrap();
            if has_snapshot {
                return;
            }
        }
        panic!("three stops wrote no snapshot");
    }

    fn stream_blocks(member: &ClusterMember) -> Vec<PathBuf> {
        let all = blocks::list(&member.directory).unwrap().into_iter().filter(|block| block.stream == STREAM);
        all.map(|block| member.directory.join(block.path)).collect()
    }

    /// A power failure leaves the block that the server has just begun empty.
    #[tokio::test]
    async fn emptied_stream_takes_writes_after_all_members_lost_its_tombstone() {
        let cluster = EmbeddedCluster::start(ClusterOptions::new(3), Env::system()).await.unwrap();
        let members = cluster.members();
        let connect = async || Box::pin(members[0].user.connect_once()).await.unwrap();
        let client = connect().await;
        let settings = json!({"name": STREAM, "subjects": ["k.*"], "num_replicas": 3, "max_msgs_per_subject": 1});
        ask(&client, &format!("$JS.API.STREAM.CREATE.{STREAM}"), &settings, |_| true).await;
        write(&client, 0..2).await;
        for member in members {
            stored_on(member, 2).await;
            // A stop writes the snapshot.
            member.restart().await.unwrap();
        }
        let client = connect().await;
        for key in ["k.0", "k.1"] {
            ask(&client, &format!("$JS.API.STREAM.PURGE.{STREAM}"), &json!({"filter": key}), |_| true).await;
        }
        for member in members {
            stored_on(member, 0).await;
        }
        for member in members {
            member.kill().await.unwrap();
            let [block] = &stream_blocks(member)[..] else { panic!("the emptied block is still there") };
            fs::write(block, "").unwrap();
            check(&member.directory, CHECKS, Env::system().wall()).unwrap();
        }
        for member in members {
            member.start().await.unwrap();
        }
        let stored = ask(&connect().await, "k.2", &json!("x"), |_| true).await;
        assert!(stored["seq"].as_u64() > Some(2), "{stored}");
        stored_on(&members[1], 1).await;
    }

    #[tokio::test]
    async fn blocks_that_stay_compressed_after_the_setting_is_gone_are_no_damage() {
        let cluster = EmbeddedCluster::start(ClusterOptions::new(3), Env::system()).await.unwrap();
        let member = &cluster.members()[2];
        let client = Box::pin(cluster.members()[0].user.connect_once()).await.unwrap();
        let mut settings = json!({"name": STREAM, "subjects": ["k.*"], "num_replicas": 3, "max_msgs_per_subject": 1,
            "max_bytes": 127_000, "compression": "s2"});
        ask(&client, &format!("$JS.API.STREAM.CREATE.{STREAM}"), &settings, |_| true).await;
        write(&client, 0..27).await;
        stored(&cluster, 27).await;
        let is_compressed = || fs::read(&stream_blocks(member)[0]).is_ok_and(|block| block.starts_with(b"cmp"));
        kit::until(is_compressed, || "the first block is compressed".to_owned()).await;
        settings["compression"] = "none".into();
        ask(&client, &format!("$JS.API.STREAM.UPDATE.{STREAM}"), &settings, |_| true).await;
        let stored_settings = member.directory.join(STREAMS).join(STREAM).join("meta.inf");
        let is_plain = || fs::read_to_string(&stored_settings).is_ok_and(|it| it.contains(r#""compression":"none""#));
        kit::until(is_plain, || "the member has the new settings".to_owned()).await;
        member.terminate().await.unwrap();
        assert!(is_compressed());
        check(&member.directory, CHECKS, Env::system().wall()).unwrap();
    }

    #[tokio::test]
    async fn lost_snapshot_is_damage_while_its_entries_are_still_in_a_block() {
        let cluster = EmbeddedCluster::start(ClusterOptions::new(3), Env::system()).await.unwrap();
        let client = Box::pin(cluster.members()[0].user.connect_once()).await.unwrap();
        let settings = json!({"name": STREAM, "subjects": ["k.*"], "num_replicas": 3, "max_msgs_per_subject": 1});
        ask(&client, &format!("$JS.API.STREAM.CREATE.{STREAM}"), &settings, |_| true).await;
        write(&client, 0..3).await;
        let has_leader = |info: &Value| info["cluster"]["leader"].is_string();
        let info = ask(&client, &format!("$JS.API.STREAM.INFO.{STREAM}"), &json!({}), has_leader).await;
        let leader = cluster.members().iter().find(|member| info["cluster"]["leader"] == member.name).unwrap();
        let (client, home) = (Box::pin(leader.user.connect_once()).await.unwrap(), &leader.directory);

        // An entry without a majority stays out of the snapshot, so the server keeps its block.
        for follower in cluster.members().iter().filter(|member| member.name != leader.name) {
            follower.kill().await.unwrap();
        }
        client.publish("k.uncommitted", "x".into()).await.unwrap();
        let (log, env) = (last_log_block(home), Env::system());
        let by = env.now() + Duration::from_secs(90);
        while !String::from_utf8_lossy(&fs::read(home.join(&log.path)).unwrap()).contains("k.uncommitted") {
            assert!(env.now() < by, "the leader has not logged the write");
            env.sleep(Duration::from_millis(10)).await;
        }
        leader.terminate().await.unwrap();

        let snapshots = Path::new(LOGS).join(&log.stream).join("snapshots");
        assert_eq!(blocks::names(&home.join(&snapshots)).unwrap().len(), 1);
        assert!(home.join(&log.path).exists());
        assert_eq!(without(home, Path::new("nats.conf"), 0), "");
        let found = without(home, &snapshots, 0);
        assert!(found.contains("lacks the entry after 0"), "{found}");
    }

    #[tokio::test]
    async fn missing_records_are_damage_unless_they_were_replaced_purged_or_expired() {
        let cluster = EmbeddedCluster::start(ClusterOptions::new(3), Env::system()).await.unwrap();
        let (client, member) =
            (Box::pin(cluster.members()[0].user.connect_once()).await.unwrap(), &cluster.members()[2]);
        // The limit of bytes makes the blocks small.
        let settings = json!({"name": STREAM, "subjects": ["k.*"], "num_replicas": 3, "max_msgs_per_subject": 1,
            "max_bytes": 127_000, "max_age": 3_600_000_000_000_u64});
        ask(&client, &format!("$JS.API.STREAM.CREATE.{STREAM}"), &settings, |_| true).await;
        write(&client, (0..27).chain([15, 17, 27])).await;
        stored(&cluster, 28).await;
        restart_with_a_snapshot(&cluster, member).await;
        ask(&client, &format!("$JS.API.STREAM.PURGE.{STREAM}"), &json!({"filter": "k.0"}), |_| true).await;
        write(&client, (1..9).chain(28..30)).await;
        stored(&cluster, 29).await;
        member.kill().await.unwrap();

        let (home, all) = (&member.directory, blocks::list(&member.directory).unwrap());
        let oldest = &all.iter().find(|block| block.path.starts_with(STREAMS)).unwrap().path;
        let log = last_log_block(home);
        let group = Path::new(LOGS).join(&log.stream);
        assert!(!oldest.ends_with("1.blk"), "the server has removed a block of the snapshot");
        assert_eq!(without(home, Path::new("nats.conf"), 0), "");
        assert_eq!(without(home, oldest, 2), "");
        for (file, words) in [
            (oldest, "of the records in its Raft snapshot"),
            (&log.path, "its Raft log ends at"),
            (&group.join("snapshots"), "lacks the entry after 0"),
            (&group.join("meta.sum"), "does not match"),
            (&group, "Raft log is missing"),
            (&LOGS.into(), "Raft log is missing"),
            (&STREAMS.into(), "the stream of a Raft log is missing"),
        ] {
            let found = without(home, file, 0);
            assert!(found.contains(words), "{file:?}: {found}");
        }
    }
}
