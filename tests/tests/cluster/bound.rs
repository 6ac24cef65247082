//! Bound seats whose store goes back to an older copy, or gets a lower age.

use std::path::Path;
use std::time::Duration;

use engine::coordination::keeper::{Lease, LeaseKeeper};
use engine::lease::{LeaseClaim, Leases, RenewAnswer};
use engine::store::nats::NatsStore;
use tests::{Brokers, class, eventually, held, terms};

use crate::restored_store::{run, while_stopped};
use crate::{definite, with_own_brokers};

/// No renewal is due by itself during a test.
const TTL: Duration = Duration::from_secs(3600);

struct Holder {
    leases: Leases<NatsStore>,
    keeper: LeaseKeeper<NatsStore>,
    presence: engine::lease::Tenure,
}

impl Holder {
    async fn start(brokers: &Brokers) -> Holder {
        let leases = brokers.leases(&brokers.store().await, &brokers.config("bound", TTL)).await;
        leases.bind_seats(TTL * 4).await.expect("a definite answer");
        let keeper = LeaseKeeper::start(brokers.env.clone(), leases.clone(), brokers.env.now(), None);
        Holder { presence: held(&leases, &terms(&leases, "node:n1", "n1:1")).await, leases, keeper }
    }

    async fn bind(&self, name: &str) -> Lease<NatsStore> {
        let claim = Box::pin(self.leases.claim_under(&self.presence, &terms(&self.leases, name, "n1:1"))).await;
        let LeaseClaim::Held(seat) = claim.expect("a definite answer") else { panic!("{name} is held") };
        let _extended = self.leases.renew(&seat).await.expect("a definite answer");
        self.keeper.keep(seat, TTL)
    }
}

#[test]
fn one_beat_after_the_store_went_back_ends_the_presence_and_frees_its_seats() {
    with_own_brokers(1, async |brokers| {
        let (holder, copy) = (Holder::start(brokers).await, |of: &Path| of.with_extension("copy"));
        let (released, leases) = (holder.bind("seat:released").await, &holder.leases);
        while_stopped(brokers, |directory| run("cp", &[directory, &copy(directory)])).await;
        let _released = definite(brokers, async || leases.release(released.handle()).await).await;
        let later = holder.bind("seat:later").await;
        while_stopped(brokers, |directory| {
            run("rm", &[directory]);
            run("cp", &[&copy(directory), directory]);
        })
        .await;
        assert_eq!(definite(brokers, async || leases.renew(&holder.presence).await).await, RenewAnswer::Lost);
        assert!(!later.is_held());
        held(leases, &terms(leases, "node:n1", "n1:1")).await;
        held(leases, &terms(leases, "seat:released", "n2:1")).await;
    });
}

#[test]
fn holder_that_sees_a_lower_age_gives_its_bound_seats_up() {
    with_own_brokers(1, async |brokers| {
        let (holder, store) = (Holder::start(brokers).await, brokers.store().await);
        let (seat, jetstream) = (holder.bind("seat:a").await, store.jetstream());
        let mut config =
            jetstream.info("KV_bound_leases", None, jetstream.deadline()).await.unwrap().unwrap().config().unwrap();
        config.max_age = TTL;
        jetstream.update_stream(&config, jetstream.deadline()).await.unwrap();
        holder.leases.names(&class("node")).await.unwrap();
        eventually(&brokers.env, "the seat ends", || async { (!seat.is_held()).then_some(()) }).await;
        assert_eq!(holder.bind("seat:b").await.handle().seat_ttl(), None);
    });
}
