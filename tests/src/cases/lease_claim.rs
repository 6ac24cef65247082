//! Claims: which are granted, which are refused, and what a refused one leaves unchanged.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use coordproto::answer::{Cause, Error, Unknown};
use coordproto::key::{KEY_BYTES_MAX, KeyClass, Resource};
use coordproto::record::hints::HintRecord;
use coordproto::slot::DUTY_TTL_MAX;
use engine::lease::{LeaseClaim, LeaseRequest, Refusal, ReleaseAnswer, RenewAnswer};
use engine::store::counting::RequestCounts;
use engine::store::{ReadConsistency, Store};
use engine::tasks;
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::bench::ClassCalls;
use crate::{Fixture, class, eventually, held, refused, resource, terms};

/// The first claim of a resource is granted, and readers see its owner and its token.
pub async fn fresh_resource_is_granted_and_reads_as_held<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "node:n1", "worker:scheduler", "move:7"] {
        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        let view = leases.get(&resource(name)).await.unwrap().expect("held");
        assert_eq!((view.owner.as_str(), view.epoch), ("n1:1", lease.token()), "{name}");
    }
}

/// A resource without a holder reads as free.
pub async fn a_free_resource_reads_as_none<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    assert_eq!(leases.get(&resource("seat:a")).await.unwrap(), None);
    assert_eq!(leases.get(&resource("worker:a")).await.unwrap(), None);
    assert_eq!(leases.list(&class("seat"), &ReadConsistency::Leader).await.unwrap(), []);
    assert_eq!(leases.list(&class("worker"), &ReadConsistency::Leader).await.unwrap(), []);
}

/// A peer's claim of a held resource is refused with the holder's name, and changes nothing.
pub async fn a_peer_is_refused_and_told_by_whom<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "worker:a"] {
        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        let before = leases.get(&resource(name)).await.unwrap();
        let refusal = refused(&leases, &terms(&leases, name, "n2:1")).await;
        assert_eq!(refusal, Refusal::Held { by: "n1:1".into(), epoch: Some(lease.token()) });
        assert_eq!(leases.get(&resource(name)).await.unwrap(), before, "a refused claim changes no field");
    }
}

/// The holder's repeated claim keeps its epoch and start, and gets a later deadline.
pub async fn the_holders_own_claim_again_keeps_its_epoch<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "worker:a"] {
        let first = held(&leases, &terms(&leases, name, "n1:1")).await;
        let before = leases.get(&resource(name)).await.unwrap().expect("held");
        // Ensures a later deadline.
        t.env.sleep(Duration::from_millis(2)).await;
        let again = held(&leases, &terms(&leases, name, "n1:1")).await;
        let after = leases.get(&resource(name)).await.unwrap().expect("held");
        assert_eq!((again.token(), after.epoch), (first.token(), first.token()));
        assert_eq!(after.acquired_at, before.acquired_at);
        assert!(after.acquired_at.is_some());
        assert!(after.deadline > before.deadline);
        let stale = first;
        assert_eq!(leases.renew(&stale).await.unwrap(), RenewAnswer::Extended, "it is the same tenure");
        assert_eq!(leases.renew(&again).await.unwrap(), RenewAnswer::Extended);
    }
}

/// A released resource is free at once. The next claim gets a higher token, also from the same owner.
pub async fn released_resource_is_granted_with_a_higher_token<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "worker:a"] {
        let mut last_token = 0;
        for owner in ["n1:1", "n2:1", "n2:1", "n1:1"] {
            let lease = held(&leases, &terms(&leases, name, owner)).await;
            assert!(lease.token() > last_token, "{name}");
            last_token = lease.token();
            assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
            assert_eq!(leases.get(&resource(name)).await.unwrap(), None);
        }
    }
}

/// A lapsed lease is free. Even the same owner gets a new epoch.
pub async fn lapsed_resource_is_granted_with_a_higher_token<S: Store>(t: Fixture<S>) {
    let ttl = Duration::from_secs(1);
    let leases = t.leases_of(ttl).await;
    for (name, next) in [("seat:a", "n1:1"), ("seat:b", "n2:1"), ("worker:a", "n1:1"), ("worker:b", "n2:1")] {
        let terms = |owner: &str| LeaseRequest::new(resource(name), owner, ttl);
        let first = held(&leases, &terms("n1:1")).await;
        eventually(&t.env, "the lease lapses", || async {
            leases.get(&resource(name)).await.unwrap().is_none().then_some(())
        })
        .await;
        assert!(held(&leases, &terms(next)).await.token() > first.token(), "{name}");
    }
}

/// A lease is refused to peers until it lapses.
pub async fn a_live_lease_is_never_stolen<S: Store>(t: Fixture<S>) {
    let ttl = Duration::from_secs(2);
    let leases = t.leases_of(ttl).await;
    for name in ["seat:a", "worker:a"] {
        let lease = held(&leases, &LeaseRequest::new(resource(name), "n1:1", ttl)).await;
        let granted = eventually(&t.env, "a peer is granted", || async {
            let short = LeaseRequest::new(resource(name), "n2:1", Duration::from_secs(1));
            match leases.claim(&short).await {
                Ok(LeaseClaim::Held(_)) => Some(t.env.now()),
                Ok(LeaseClaim::Refused(_)) => None,
                // The broker took longer than this short lease lasts. The claim rolls back what it wrote.
                Err(Error::Unknown(Unknown { cause: Cause::Contended { .. }, .. })) => None,
                Err(error) => panic!("{error}"),
            }
        })
        .await;
        // The holder's bound is never later than the broker's deadline.
        assert!(granted >= lease.good_until(), "{name} was granted to a peer before its holder's own bound");
    }
}

/// A duty may last three hours, longer than the lease TTL. A longer one is refused by that limit.
pub async fn a_duty_may_last_three_hours_and_no_longer<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let ask = |name: &str, ttl| LeaseRequest::new(resource(name), "n1:1", ttl);
    for name in ["worker:learning", "move:1", "merge:1", "bulk:1"] {
        held(&leases, &ask(name, DUTY_TTL_MAX)).await;
        let over = leases.claim(&ask(name, DUTY_TTL_MAX + Duration::from_secs(1))).await.unwrap_err();
        assert!(over.to_string().contains("at most 3 h"), "{over}");
    }
    let over = leases.claim(&ask("seat:a", leases.lease_ttl() + Duration::from_millis(1))).await.unwrap_err();
    assert!(over.to_string().contains("the age in force"), "{over}");
}

/// A lease whose deadline is before the bucket's age ends at its deadline.
pub async fn a_short_lease_ends_at_its_own_deadline<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let ttl = Duration::from_secs(1);
    for name in ["seat:a", "node:n1", "worker:a"] {
        let lease = held(&leases, &LeaseRequest::new(resource(name), "n1:1", ttl)).await;
        eventually(&t.env, "the lease lapses", || async {
            leases.get(&resource(name)).await.unwrap().is_none().then_some(())
        })
        .await;
        assert_eq!(leases.list(&class(resource(name).class()), &ReadConsistency::Leader).await.unwrap(), [], "{name}");
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Lost, "{name}: a lapsed lease is not renewed");
        assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::NotHeld, "{name}");
        let next = held(&leases, &LeaseRequest::new(resource(name), "n2:1", ttl)).await;
        assert!(next.token() > lease.token(), "{name}");
    }
}

/// Every name survives claim, get, list and hints byte for byte.
pub async fn awkward_names_survive_the_trip<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let long = "x".repeat(300);
    let longest = "y".repeat(KEY_BYTES_MAX - "seat.".len());
    let names: Vec<String> = [
        "alpha",
        " ",
        "a b",
        ".",
        "..",
        ".a",
        "a.",
        "a..b",
        "team.lead",
        "*",
        ">",
        "a.b*>",
        "a:b",
        "a/b",
        "../x",
        "a\tb",
        "a\nb",
        "a\u{0}b",
        "~",
        "+x",
        "a=b",
        "=2E",
        "🙂",
        "é",
        "e\u{301}",
        "%2e",
        "-rf",
        "\"x\"",
        "$KV",
        "Seat",
        "seat",
        "\\",
        &long,
        &longest,
    ]
    .iter()
    .map(|handle| format!("seat:{handle}"))
    .collect();
    for name in &names {
        // Each has another owner, so two names for one record would be refused.
        held(&leases, &terms(&leases, name, name)).await;
        assert_eq!(leases.get(&resource(name)).await.unwrap().expect("held").resource.name(), name);
    }
    let expected: HashSet<&str> = names.iter().map(String::as_str).collect();
    let listed = leases.list(&class("seat"), &ReadConsistency::Leader).await.unwrap();
    assert_eq!(listed.iter().map(|view| view.resource.name()).collect::<HashSet<_>>(), expected);
    assert_eq!(listed.len(), names.len());

    // Each of the short names is also a node, which has held the seat of that name.
    let nodes = Vec::from_iter(names.iter().map(|name| &name["seat:".len()..]).filter(|name| name.len() <= long.len()));
    for node in &nodes {
        leases.store_hints(node, &HintRecord::of([*node])).await.unwrap();
    }
    let want = Vec::from_iter(nodes.iter().map(|node| (*node, (*node).to_owned())));
    assert_eq!(leases.hints(&nodes).await.unwrap(), want);
}

/// A bad argument is refused before any write.
pub async fn bad_arguments_are_refused_before_any_write<S: Store>(t: Fixture<S>) {
    let counting = engine::store::counting::CountingStore::new(t.store.clone());
    let leases = t.leases_on(&counting, t.config()).await;
    counting.take();
    let good = LeaseRequest::new(resource("seat:a"), "n1:1", leases.lease_ttl());
    for bad in [
        LeaseRequest { owner: "".into(), ..good.clone() },
        LeaseRequest { ttl: Duration::ZERO, ..good.clone() },
        LeaseRequest { ttl: Duration::from_micros(1_999), ..good.clone() },
        LeaseRequest { ttl: Duration::from_secs(46), ..good.clone() },
        LeaseRequest { meta: Some("x".repeat(1 << 20).into()), ..good.clone() },
        LeaseRequest { owner: "x".repeat(1 << 20).into(), ..good.clone() },
    ] {
        assert!(matches!(leases.claim(&bad).await, Err(Error::BadArgument(_))), "{}", bad.resource);
    }
    assert!(KeyClass::parse(&"x".repeat(KEY_BYTES_MAX)).is_err(), "a class too long to have a member");
    for name in ["", "seat", "seat:", ":a", "se at:a", "*:a", &format!("seat:{}", "x".repeat(5_000))] {
        assert!(Resource::parse(name).is_err(), "{name:?}");
    }
    // No rollback runs later either.
    t.env.sleep(Duration::from_millis(50)).await;
    assert_eq!(counting.take().total(), 0);
    assert_eq!(
        leases.list(&class(&"x".repeat(KEY_BYTES_MAX - 2)), &ReadConsistency::Leader).await.unwrap(),
        [],
        "the longest class is asked for"
    );
    held(&leases, &good).await;
}

/// A claim stores its own `meta`, and inherits none.
pub async fn claim_replaces_the_stored_meta<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let claim = async |owner: &str, meta: Option<serde_json::Value>| {
        let lease = held(&leases, &LeaseRequest { meta: meta.clone(), ..terms(&leases, "seat:a", owner) }).await;
        assert_eq!(leases.get(lease.resource()).await.unwrap().expect("held").meta, meta);
        lease
    };
    claim("n1:1", Some(serde_json::json!({"v": 1}))).await;
    claim("n1:1", None).await;
    let lease = claim("n1:1", Some(serde_json::json!(2))).await;
    assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
    claim("n3:1", None).await;
}

/// Hints need no lease. Of two nodes that name a seat, the later one counts.
pub async fn hints_are_kept_until_a_later_record_replaces_them<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let hints = || async { leases.hints(&["a", "b", "c"]).await.unwrap() };
    assert_eq!(hints().await, []);
    leases.store_hints("n1", &HintRecord::of(["a", "b"])).await.unwrap();
    t.lists(vec![("a", "n1".to_owned()), ("b", "n1".to_owned())], hints).await;
    leases.store_hints("n2", &HintRecord::of(["b"])).await.unwrap();
    t.lists(vec![("a", "n1".to_owned()), ("b", "n2".to_owned())], hints).await;
}

/// A right expectation needs no read. A wrong one costs a refused write, and stores nothing.
pub async fn claim_expects_no_record_or_what_its_process_saw_last<S: Store>(t: Fixture<S>) {
    let peer = t.leases().await;
    let (store, [calls]) = ClassCalls::count(&t, ["seat"]);
    let leases = t.leases_on(&store, t.config()).await;
    let ask = |name| terms(&leases, name, "n1:1");

    let lease = held(&leases, &ask("seat:fresh")).await;
    t.costs(calls.take(), RequestCounts { put: 1, ..RequestCounts::default() });
    assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
    calls.take();
    held(&leases, &ask("seat:fresh")).await;
    t.costs(calls.take(), RequestCounts { put: 1, ..RequestCounts::default() });

    let of_peer = held(&peer, &terms(&peer, "seat:a", "n2:1")).await;
    let before = peer.get(of_peer.resource()).await.unwrap();
    for put in [1, 0] {
        refused(&leases, &ask("seat:a")).await;
        t.costs(calls.take(), RequestCounts { put, read: 1, ..RequestCounts::default() });
    }
    assert_eq!(peer.get(of_peer.resource()).await.unwrap(), before);
    assert_eq!(peer.release(&of_peer).await.unwrap(), ReleaseAnswer::Released);
    held(&leases, &ask("seat:a")).await;
    t.costs(calls.take(), RequestCounts { put: 1, read: 1, ..RequestCounts::default() });
}

/// A listing holds the live leases of one class, in the order of their keys, and nothing else.
pub async fn a_class_lists_its_live_leases<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:b", "seat:a", "seat:a:b", "node:n1", "worker:a", "merge:a"] {
        held(&leases, &terms(&leases, name, "n1:1")).await;
    }
    let gone = held(&leases, &terms(&leases, "seat:gone", "n1:1")).await;
    assert_eq!(leases.release(&gone).await.unwrap(), ReleaseAnswer::Released);
    let names = |views: Vec<engine::lease::LeaseView>| {
        views.into_iter().map(|view| view.resource.name().to_owned()).collect::<Vec<_>>()
    };
    let seats = ["seat:a", "seat:a:b", "seat:b"].map(str::to_owned).to_vec();
    t.lists(seats.clone(), || async { names(leases.list(&class("seat"), &ReadConsistency::Leader).await.unwrap()) })
        .await;
    assert_eq!(names(leases.list(&class("node"), &ReadConsistency::Leader).await.unwrap()), ["node:n1"]);
    assert_eq!(names(leases.list(&class("worker"), &ReadConsistency::Leader).await.unwrap()), ["worker:a"]);
    assert_eq!(names(leases.list(&class("merge"), &ReadConsistency::Leader).await.unwrap()), ["merge:a"]);
    assert_eq!(names(leases.list(&class("sea"), &ReadConsistency::Leader).await.unwrap()), Vec::<String>::new());
}

/// Of 32 concurrent claims on a fresh resource one is granted. All others are refused.
pub async fn thirty_two_claims_at_once_have_one_winner<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "worker:a"] {
        let claims = (0..32).map(|i| {
            let (leases, ask) = (leases.clone(), terms(&leases, name, &format!("n{i}:1")));
            tasks::spawn(async move { leases.claim(&ask).await.expect("a definite answer") })
        });
        let answers = join_all(claims.map(tasks::Task::join)).await;
        let epochs: Vec<u64> = answers
            .iter()
            .filter_map(|claim| match claim {
                LeaseClaim::Held(lease) => Some(lease.token()),
                LeaseClaim::Refused(_) => None,
            })
            .collect();
        let view = leases.get(&resource(name)).await.unwrap().expect("held");
        assert_eq!(epochs, [view.epoch], "{name}");
    }
}

/// Sixteen concurrent claims by one owner are all granted, at one epoch.
pub async fn sixteen_claims_of_one_owner_share_one_epoch<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "worker:a"] {
        let claims = (0..16).map(|_| {
            let (leases, ask) = (leases.clone(), terms(&leases, name, "n1:1"));
            tasks::spawn(async move { held(&leases, &ask).await.token() })
        });
        let epochs: HashSet<u64> = join_all(claims.map(tasks::Task::join)).await.into_iter().collect();
        assert_eq!(epochs.len(), 1, "{name}: {epochs:?}");
        let view = leases.get(&resource(name)).await.unwrap().expect("held");
        assert!(epochs.contains(&view.epoch), "{name}");
    }
}

/// Eight workers hold 150 short leases each. No epoch is given twice, and epochs only grow.
pub async fn no_epoch_is_given_to_two_owners<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "worker:a"] {
        let given: Arc<Mutex<Vec<u64>>> = Arc::default();
        let workers = (0..8).map(|worker| {
            let (leases, given, env) = (leases.clone(), given.clone(), t.env.clone());
            let ask = terms(&leases, name, &format!("n{worker}:1"));
            tasks::spawn(async move {
                let mut tenures = 0;
                while tenures < 150 {
                    match leases.claim(&ask).await.expect("a definite answer") {
                        LeaseClaim::Refused(_) => env.sleep(env.jitter(Duration::from_millis(4))).await,
                        LeaseClaim::Held(lease) => {
                            given.lock().push(lease.token());
                            assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
                            tenures += 1;
                        }
                    }
                }
            })
        });
        join_all(workers.map(tasks::Task::join)).await;
        let given = given.lock();
        assert_eq!(given.len(), 8 * 150, "{name}");
        assert_eq!(given.windows(2).find(|pair| pair[0] >= pair[1]), None, "{name}");
    }
}
