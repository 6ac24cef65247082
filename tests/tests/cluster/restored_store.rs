//! A store that loses recent writes while nodes run: restored from an older backup, or kept in memory and restarted.
//!
//! The nodes continue to work, and every later fencing token is higher, also for a node that starts afterwards.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use coordproto::answer::Cause;
use coordproto::jetstream::requests::StorageType;
use engine::lease::{LeaseClaim, Leases, ReleaseAnswer, RenewAnswer, Tenure};
use engine::store::nats::NatsStore;
use engine::store::{ReadConsistency, Store};
use futures_util::future::join_all;
use tests::{Brokers, class, eventually, terms};

use crate::{claimed, definite, renewed, with_own_brokers};

/// Longer than any test here, so no lease lapses.
const TTL: Duration = Duration::from_secs(600);

/// Stops every member, changes its directory, and starts all again.
pub(crate) async fn while_stopped(brokers: &Brokers, work: impl Fn(&Path)) {
    for stopped in join_all(brokers.members().iter().map(|member| member.terminate())).await {
        stopped.expect("stopped");
    }
    for member in brokers.members() {
        work(&brokers.cluster.directory().join(member.name()));
    }
    brokers.start_the_rest().await;
}

pub(crate) fn run(command: &str, arguments: &[&Path]) {
    assert!(Command::new(command).arg("-r").args(arguments).status().expect("it runs").success(), "{command}");
}

async fn claim(brokers: &Brokers, leases: &Leases<impl Store>, name: &str, owner: &str) -> Tenure {
    match claimed(brokers, leases, &terms(leases, name, owner)).await {
        LeaseClaim::Held(lease) => lease,
        LeaseClaim::Refused(refusal) => panic!("{name} for {owner}: {refusal}"),
    }
}

/// Passes a resource through several owners, and returns the last lease, still held.
async fn handed_on(brokers: &Brokers, leases: &Leases<impl Store>, name: &str) -> Tenure {
    for owner in ["n1:1", "n2:1", "n3:1"] {
        let lease = claim(brokers, leases, name, owner).await;
        assert_eq!(definite(brokers, async || leases.release(&lease).await).await, ReleaseAnswer::Released);
    }
    claim(brokers, leases, name, "n4:1").await
}

#[test]
fn store_restored_from_an_older_copy_serves_running_nodes() {
    for members in [1, 3] {
        with_own_brokers(members, async |brokers| {
            let (env, config) = (&brokers.env, brokers.config("restored", TTL));
            let copy = |of: &Path| of.with_extension("copy");
            let leases = brokers.leases(&brokers.store().await, &config).await;
            let kept = Box::pin(claim(brokers, &leases, "seat:kept", "n1:1")).await;
            while_stopped(brokers, |directory| run("cp", &[directory, &copy(directory)])).await;

            let later = Box::pin(handed_on(brokers, &leases, "seat:later")).await;
            let unseen = Box::pin(handed_on(brokers, &leases, "seat:unseen")).await;
            assert_eq!(renewed(brokers, &leases, kept.clone()).await.0, RenewAnswer::Extended);
            while_stopped(brokers, |directory| {
                run("rm", &[directory]);
                run("cp", &[&copy(directory), directory]);
            })
            .await;

            let began = env.now();
            let took = |what: &str| println!("{members} members, {what}: after {:?}", env.now().since(began));
            let listed = definite(brokers, async || leases.list(&class("seat"), &ReadConsistency::Leader).await).await;
            took("listed");
            assert_eq!(listed.iter().map(|view| view.resource.name()).collect::<Vec<_>>(), ["seat:kept"]);

            // This node knows nothing of the lost writes, and claims before the running one can store a base.
            let other = brokers.leases(&brokers.store().await, &config).await;
            let next = Box::pin(claim(brokers, &other, "seat:unseen", "n6:1")).await;
            assert!(next.token() > unseen.token(), "{} after {}", next.token(), unseen.token());
            let next = Box::pin(claim(brokers, &leases, "seat:later", "n5:1")).await;
            took("claimed");
            assert!(next.token() > later.token(), "{} after {}", next.token(), later.token());

            assert_eq!(
                renewed(brokers, &leases, later.clone()).await.0,
                RenewAnswer::Lost,
                "its record was not in the copy"
            );
            took("lost");
            assert_eq!(
                renewed(brokers, &leases, kept.clone()).await.0,
                RenewAnswer::Extended,
                "its record was in the copy"
            );
            took("renewed");
            let again = Box::pin(claim(brokers, &leases, "seat:kept", "n1:1")).await;
            assert!(again.confirmed() >= began, "claimed again, it has a new deadline");
        });
    }
}

/// In a cluster, an in-memory stream comes back empty, and a single broker forgets it. Only a booting node creates the
/// bases of the tokens again.
#[test]
fn streams_in_memory_that_come_back_empty_serve_running_nodes() {
    for members in [1, 3] {
        with_own_brokers(members, async |brokers| {
            let (env, config) = (&brokers.env, brokers.config("memory", TTL));
            let in_memory = async || NatsStore::new(brokers.store().await.jetstream().clone(), StorageType::Memory);
            let leases = brokers.leases(&in_memory().await, &config).await;
            let held = handed_on(brokers, &leases, "seat:held").await;
            while_stopped(brokers, |_| {}).await;
            let ask = terms(&leases, "seat:new", "n5:1");
            eventually(env, "a claim names the loss", || async {
                let error = leases.claim(&ask).await.expect_err("no base is stored");
                matches!(error.unknown().expect("unknown").cause, Cause::BucketLost(_)).then_some(())
            })
            .await;
            brokers.leases(&in_memory().await, &config).await;

            let began = env.now();
            let took = |what: &str| println!("{members} members, {what}: after {:?}", env.now().since(began));
            let view = definite(brokers, async || leases.get(held.resource()).await).await;
            took("read");
            assert_eq!(view, None, "the store is empty");
            let listed = definite(brokers, async || leases.list(&class("seat"), &ReadConsistency::Leader).await).await;
            took("listed");
            assert!(listed.is_empty(), "{listed:?}");
            assert_eq!(renewed(brokers, &leases, held.clone()).await.0, RenewAnswer::Lost);
            took("lost");
            let next = claim(brokers, &leases, "seat:held", "n5:1").await;
            took("claimed");
            assert!(next.token() > held.token(), "{} after {}", next.token(), held.token());
            assert_eq!(renewed(brokers, &leases, next).await.0, RenewAnswer::Extended);
            took("renewed");
        });
    }
}
