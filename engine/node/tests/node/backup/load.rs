//! Backups of a store that changes, and of a large one.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use coordproto::key::Key;
use engine::store::nats::NatsBucket;
use engine::store::{Bucket, ExpectedRevision, WriteContent, bulk};
use futures_util::future::{join, join_all};

use super::*;

fn bucket<'a>(store: &'a FleetStore, name: &str) -> &'a NatsBucket {
    &store.nats().unwrap().all().iter().find(|(slot, _)| slot.name == name).unwrap().1
}

async fn put(bucket: &NatsBucket, key: &str) {
    let _stored =
        bucket.put(&Key::parse(key).unwrap(), WriteContent::Value("{}".into()), ExpectedRevision::Any).await.unwrap();
}

async fn fill(bucket: &NatsBucket, class: &str, records: usize, bytes: usize) {
    let (value, numbers) = (bytes::Bytes::from(vec![b'x'; bytes]), (0..records).collect::<Vec<_>>());
    for numbers in numbers.chunks(100) {
        let record = |number| (Key::parse(&format!("{class}.{number}")).unwrap(), WriteContent::Value(value.clone()));
        bulk::fill(bucket, &numbers.iter().map(record).collect::<Vec<_>>(), bucket.deadline()).await.unwrap();
    }
}

/// Messages move from the webhooks over the inbox into the ledger, and journals are rewritten, while backups of several pages run.
#[tokio::test(flavor = "multi_thread")]
async fn backup_under_writes_has_every_accepted_message_and_every_rewritten_record() {
    const MESSAGES: u64 = 3000;
    let dir = tempfile::tempdir().unwrap();
    let External { store, node, .. } = External::start(dir.path()).await;
    let (inbox, ledger) = (bucket(&store, "inbox"), bucket(&store, "ledger"));
    fill(inbox, "journal", 200, 2).await;
    fill(inbox, "hook.shop", MESSAGES as usize, 2).await;
    let (next, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let work = async || {
        while !is_over.load(Ordering::Relaxed) {
            // From the end, so that a record leaves ahead of the copy.
            let step = next.fetch_add(1, Ordering::Relaxed);
            if let Some(id) = (MESSAGES - 1).checked_sub(step) {
                let (hook, wait) = (format!("hook.shop.{id}"), format!("wait.alpha.{id}"));
                for (to, new, old) in [(inbox, &wait, &hook), (ledger, &format!("alpha.{id}"), &wait)] {
                    put(to, new).await;
                    inbox.purge(&Key::parse(old).unwrap(), u64::MAX).await.unwrap();
                }
            }
            put(inbox, &format!("journal.{}", step % 200)).await;
        }
    };
    let backups = async {
        for round in 0..4 {
            let backup = dir.path().join(format!("backup{round}"));
            node.must(&["backup", text(&backup)], "").await;
            let all = [keys(&backup, "inbox"), keys(&backup, "ledger")].concat();
            let count = |is_journal: bool| {
                let own = all.iter().filter(|key| key.starts_with("journal.") == is_journal);
                own.map(|key| key.rsplit('.').next()).collect::<BTreeSet<_>>().len() as u64
            };
            assert_eq!((count(false), count(true)), (MESSAGES, 200), "round {round}");
        }
        is_over.store(true, Ordering::Relaxed);
    };
    join(backups, join_all((0..4).map(|_| work()))).await;
}

/// The most memory that a process has had, in MiB. `None` once it has ended.
fn peak(pid: u32) -> Option<u64> {
    Some(testbed::process::peak_bytes(pid)? >> 20)
}

/// Runs a command. Returns its peak memory, and that of the node.
async fn measured(node: &Node, args: [&str; 2]) -> [u64; 2] {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_crewlet"));
    command.args(args).env("CREWLET_API", &node.url).env("CREWLET_API_TOKEN", &node.token);
    let (mut child, began) = (command.kill_on_drop(true).spawn().unwrap(), node.env.now());
    let (pid, mut most) = (child.id().unwrap(), 0);
    while let Some(peak) = peak(pid) {
        most = peak;
        node.env.sleep(Duration::from_millis(20)).await;
    }
    assert!(child.wait().await.unwrap().success(), "{}", node.read("log"));
    let peaks = [most, peak(node.pid().unwrap()).unwrap()];
    println!("{}: {:.1?}, MiB of the command and the node: {peaks:?}", args[0], node.env.now().since(began));
    peaks
}

/// Stores of 128 MiB and of 1 GiB, in records of 64 KiB and of 512 KiB.
#[tokio::test(flavor = "multi_thread")]
async fn memory_stays_flat_and_renewals_go_on_up_to_one_gibibyte() {
    let mut peaks = Vec::new();
    for mebibytes in [128, 1024] {
        let dir = tempfile::tempdir().unwrap();
        let (source, backup) = (External::start(&dir.path().join("source")).await, dir.path().join("backup"));
        configure(&source.node, "Acme", "http://127.0.0.1:1").await;
        fill(bucket(&source.store, "ledger"), "small", mebibytes * 14, 64 << 10).await;
        fill(bucket(&source.store, "histories"), "large", mebibytes / 4, 512 << 10).await;
        println!("{mebibytes} MiB");
        let held = seat_token(&source.node, "alpha").await;
        let taken = measured(&source.node, ["backup", text(&backup)]).await;
        assert_eq!(seat_token(&source.node, "alpha").await, held);
        assert!(!source.node.read("log").contains("lease_lost"), "{}", source.node.read("log"));
        drop(source);
        let target = External::start(&dir.path().join("target")).await;
        let restored = measured(&target.node, ["restore", text(&backup)]).await;
        let ledger = bucket(&target.store, "ledger");
        assert_eq!(ledger.stream_state(ledger.deadline()).await.unwrap().records, mebibytes as u64 * 14 + 1);
        peaks.push([taken, restored].concat());
    }
    assert!(peaks[0].iter().zip(&peaks[1]).all(|(small, large)| *large < small + 96), "{peaks:?}");
}
