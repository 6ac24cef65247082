//! Renewing and releasing leases.

use std::time::Duration;

use bytes::Bytes;
use coordproto::answer::{Cause, Error, Unknown};
use coordproto::record::hints::HintRecord;
use coordproto::slot::{DUTIES, EPOCHS, LEASES};
use engine::env::Env;
use engine::lease::{LeaseConfig, LeaseRequest, LeaseState, Leases, Refusal, ReleaseAnswer, RenewAnswer};
use engine::store::{Bucket, BucketSpec, ExpectedRevision, PutAnswer, ReadConsistency, Store, WriteContent};

use crate::bench::{bucket, stored};
use crate::{Fixture, class, eventually, held, refused, resource, terms};

/// A renewed lease has a later deadline and is otherwise as it was.
pub async fn a_renewal_moves_the_deadline_and_nothing_else<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "node:n1", "worker:a"] {
        let ask = LeaseRequest { meta: Some(serde_json::json!({"k": [1]})), ..terms(&leases, name, "n1:1") };
        let lease = held(&leases, &ask).await;
        let before = leases.get(&resource(name)).await.unwrap().expect("held");
        let bound = lease.good_until();
        // Ensures a later deadline.
        t.env.sleep(Duration::from_millis(2)).await;
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Extended);
        let after = leases.get(&resource(name)).await.unwrap().expect("held");
        assert!(after.deadline > before.deadline && after.revision > before.revision);
        assert!(lease.good_until() > bound);
        assert_eq!(engine::lease::LeaseView { deadline: before.deadline, revision: before.revision, ..after }, before);
    }
}

/// A lease that is renewed in time outlives its TTL.
pub async fn a_renewed_lease_outlives_its_ttl<S: Store>(t: Fixture<S>) {
    let ttl = Duration::from_secs(2);
    let leases = t.leases_of(ttl).await;
    for name in ["seat:a", "worker:a"] {
        eventually(&t.env, "a lease is renewed in time each time", || async {
            let lease = held(&leases, &LeaseRequest::new(resource(name), "n1:1", ttl)).await;
            let until = t.env.now() + ttl * 2;
            while t.env.now() < until {
                t.env.sleep(ttl / 8).await;
                let bound = lease.good_until();
                let renewed = leases.renew(&lease).await.unwrap() == RenewAnswer::Extended;
                let in_time = t.env.now() < bound;
                assert!(renewed || !in_time, "{name} was lost before its time");
                if !renewed {
                    return None;
                }
            }
            let in_time = t.env.now() < lease.good_until();
            let held = leases.get(&resource(name)).await.unwrap();
            assert!(held.as_ref().is_none_or(|held| held.epoch == lease.token()), "{name}: {held:?}");
            (in_time && held.is_some()).then_some(())
        })
        .await;
    }
}

/// A renewal can change the holder's status. A refused renewal changes nothing.
pub async fn a_renewal_can_carry_a_new_status<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let lease = held(&leases, &terms(&leases, "node:n1", "n1:1")).await;
    let status = serde_json::json!({"seats": 100});
    assert_eq!(leases.renew_with(&lease, status.clone()).await.unwrap(), RenewAnswer::Extended);
    assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Extended);
    let view = leases.get(&resource("node:n1")).await.unwrap().expect("held");
    assert_eq!(view.meta, Some(status), "later renewals keep it");
    let huge = "x".repeat(1 << 20).into();
    assert!(matches!(leases.renew_with(&lease, huge).await, Err(Error::BadArgument(_))));
    assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Extended, "a refused status costs no lease");
}

/// A lapsed lease cannot be renewed, only claimed again. A release reports it as not held.
pub async fn a_lapsed_lease_is_lost_to_its_holder<S: Store>(t: Fixture<S>) {
    let ttl = Duration::from_secs(1);
    let leases = t.leases_of(ttl).await;
    for name in ["seat:a", "worker:a"] {
        let lease = held(&leases, &LeaseRequest::new(resource(name), "n1:1", ttl)).await;
        eventually(&t.env, "the lease lapses", || async {
            leases.get(&resource(name)).await.unwrap().is_none().then_some(())
        })
        .await;
        assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::NotHeld, "{name}");
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Lost, "{name}");
        assert_eq!(leases.get(&resource(name)).await.unwrap(), None, "{name}");
    }
}

/// A former holder can neither renew nor release a peer's lease, and changes no field of it.
pub async fn a_former_holder_touches_nothing<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "worker:a"] {
        let former = held(&leases, &terms(&leases, name, "n1:1")).await;
        assert_eq!(leases.release(&former).await.unwrap(), ReleaseAnswer::Released, "{name}");
        let next = held(&leases, &terms(&leases, name, "n2:1")).await;
        let before = leases.get(&resource(name)).await.unwrap();
        assert_eq!(leases.renew(&former).await.unwrap(), RenewAnswer::Lost, "{name}");
        assert_eq!(leases.release(&former).await.unwrap(), ReleaseAnswer::NotHeld, "{name}");
        assert_eq!(leases.get(&resource(name)).await.unwrap(), before, "{name}");
        let own = leases.get(&resource(name)).await.unwrap().expect("held");
        assert_eq!((own.owner.as_str(), own.epoch), ("n2:1", next.token()));
    }
}

/// Renews many leases at once, each with its own result.
pub async fn a_burst_answers_for_every_lease<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let mut own = Vec::new();
    for i in 0..50 {
        own.push(held(&leases, &terms(&leases, &format!("seat:s{i}"), "n1:1")).await);
    }
    for gone in [7, 31] {
        assert_eq!(leases.release(&own[gone]).await.unwrap(), ReleaseAnswer::Released);
    }
    held(&leases, &terms(&leases, "seat:s31", "n2:1")).await;
    let answers = leases.renew_all(&own).await;
    for (i, answer) in answers.into_iter().enumerate() {
        let want = if i == 7 || i == 31 { RenewAnswer::Lost } else { RenewAnswer::Extended };
        assert_eq!(answer.answer.unwrap(), want, "seat:s{i}");
    }
}

/// Records of a newer build are readable. An undecodable record is unknown, not free.
pub async fn what_does_not_decode_is_unknown_and_never_free<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let LeaseConfig { prefix, lease_ttl, replicas, .. } = t.config();
    let open = |slot| BucketSpec::of(slot, &prefix, lease_ttl, replicas);
    let write = async |slot, name: &str, value: &'static [u8]| {
        let bucket = t.store.open(&open(slot)).await.unwrap();
        let put = bucket
            .put(resource(name).key(), WriteContent::Value(Bytes::from_static(value)), ExpectedRevision::Any)
            .await
            .unwrap();
        assert!(matches!(put, PutAnswer::Stored(_)));
    };
    let newer = br#"{"resource":"seat:a","owner":"n9:1","epoch":4,"ttl_ms":45000,"protocol":9,"shard":{"of":2}}"#;
    write(&LEASES, "seat:a", newer).await;
    assert_eq!(leases.get(&resource("seat:a")).await.unwrap().expect("held").epoch, 4);

    let undecodable = |error: Unknown| assert!(matches!(error.cause, Cause::Undecodable(_)), "{error}");
    write(&LEASES, "seat:b", b"garbage").await;
    undecodable(leases.get(&resource("seat:b")).await.unwrap_err());
    let listed = leases.list(&class("seat"), &ReadConsistency::Leader).await.unwrap_err();
    assert!(listed.to_string().contains("seat:b"), "the record is named: {listed}");
    undecodable(listed);
    let claim = leases.claim(&terms(&leases, "seat:b", "n1:1")).await.unwrap_err();
    undecodable(claim.unknown().expect("unknown").clone());
    write(&DUTIES, "worker:b", b"garbage").await;
    undecodable(leases.get(&resource("worker:b")).await.unwrap_err());

    leases.store_hints("n7", &HintRecord::of(["a"])).await.unwrap();
    stored(&bucket(&t, &EPOCHS).await, &HintRecord::key("n8").unwrap(), "garbage").await;
    let hints = leases.hints(&["a"]).await.unwrap();
    assert_eq!(hints, [("a", "n7".to_owned())], "one that cannot be read hides no other hint");
}

/// A removal marker reads as absent, and a claim writes over it.
pub async fn a_removed_lease_reads_as_free<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let LeaseConfig { prefix, lease_ttl, replicas, .. } = t.config();
    for (slot, name) in [(&LEASES, "seat:a"), (&DUTIES, "worker:a")] {
        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        let bucket = t.store.open(&BucketSpec::of(slot, &prefix, lease_ttl, replicas)).await.unwrap();
        let removed = bucket.put(resource(name).key(), WriteContent::Removal, ExpectedRevision::Any).await.unwrap();
        assert!(matches!(removed, PutAnswer::Stored(_)));
        assert_eq!(leases.get(&resource(name)).await.unwrap(), None);
        let listed = || async { leases.list(&class(resource(name).class()), &ReadConsistency::Leader).await.unwrap() };
        t.lists(vec![], listed).await;
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Lost);
        assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::NotHeld);
        assert!(held(&leases, &terms(&leases, name, "n2:1")).await.token() > lease.token());
    }
}

/// Two handles to one lease share its TTL. A renewal through the older handle keeps the newer TTL.
pub async fn renewal_through_an_older_handle_keeps_the_newer_terms<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let ask = |ttl_s| LeaseRequest::new(resource("worker:a"), "n1:1", Duration::from_secs(ttl_s));
    let older = held(&leases, &ask(2)).await;
    let newer = held(&leases, &ask(600)).await;
    assert_eq!(leases.renew(&older).await.unwrap(), RenewAnswer::Extended);
    assert_eq!(older.good_until(), newer.good_until());
    t.env.sleep(Duration::from_millis(2_500)).await;
    let refusal = refused(&leases, &LeaseRequest { owner: "n2:1".into(), ..ask(600) }).await;
    assert_eq!(refusal, Refusal::Held { by: "n1:1".into(), epoch: Some(newer.token()) });
}

/// Near the end of a lease, replicas may briefly have no record. The holder then releases the lease instead of renewing it.
pub async fn lease_at_its_holders_bound_is_given_back<S: Store>(t: Fixture<S>) {
    let leases = t.leases_of(Duration::from_secs(2)).await;
    for name in ["seat:a", "node:n1", "worker:a"] {
        let lease = held(&leases, &LeaseRequest::new(resource(name), "n1:1", Duration::from_secs(2))).await;
        t.env.sleep_until(lease.good_until()).await;
        assert_eq!(lease.state(&t.env), LeaseState::Expired);
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Lost);
        assert_eq!(leases.get(&resource(name)).await.unwrap(), None, "{name}");
    }
}

/// After a suspend or a clock change the lease looks over. The holder stops, and a renewal may still keep the lease.
pub async fn lease_after_a_leap_of_the_clock_is_doubtful_until_it_is_renewed<S: Store>(t: Fixture<S>) {
    let env = Env::system();
    let (leases, peer) = (Leases::open(env.clone(), &t.store, &t.config()).await.unwrap(), t.leases().await);
    for name in ["seat:a", "node:n1", "worker:a"] {
        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        env.set_forward(leases.lease_ttl());
        assert_eq!(lease.state(&env), LeaseState::Doubtful);
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Extended);
        assert!(matches!(lease.state(&env), LeaseState::Valid { .. }));
        env.set_forward(leases.lease_ttl());
        // During the suspend the lease ended, and a peer got it.
        let view = peer.get(&resource(name)).await.unwrap().expect("held");
        let of_the_sleeper = held(&peer, &terms(&peer, name, "n1:1")).await;
        assert_eq!(
            (view.epoch, peer.release(&of_the_sleeper).await.unwrap()),
            (lease.token(), ReleaseAnswer::Released)
        );
        held(&peer, &terms(&peer, name, "n2:1")).await;
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Lost);
    }
}

/// A meta nested too deeply to parse is refused. It would make the listing of its whole class unknown.
pub async fn meta_nested_too_deep_is_refused<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let nested = |depth| (0..depth).fold(serde_json::json!(1), |inner, _| serde_json::json!([inner]));
    let ask = |depth| LeaseRequest { meta: Some(nested(depth)), ..terms(&leases, "node:n1", "n1:1") };
    assert!(matches!(leases.claim(&ask(200)).await, Err(Error::BadArgument(error)) if error.what == "meta"));
    let lease = held(&leases, &ask(120)).await;
    assert!(
        matches!(leases.renew_with(&lease, nested(200)).await, Err(Error::BadArgument(error)) if error.what == "meta")
    );
    let listed = leases.list(&class("node"), &ReadConsistency::Leader).await.unwrap();
    assert_eq!(listed[0].meta, Some(nested(120)));
}
