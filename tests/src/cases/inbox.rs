//! Inboxes: deliveries in one order, each id once, and dead letters.

use std::sync::atomic::Ordering;

use coordproto::answer::Landing;
use crewlet_state::slots::inbox::{Inbox, Offered};
use engine::slots::table::Row;
use engine::store::faulty::{BucketVerb, Fault};
use engine::store::{Store, VALUE_BYTES_MAX};
use futures_util::future::join_all;
use jiff::Timestamp;
use nodeproto::record::delivery::{Delivery, Failures, Hook, Waiting};
use nodeproto::record::outcome::Outcome;

use crate::Fixture;
use crate::bench::{assert_refused, assert_unknown, counted, failing, failing_at};

async fn inbox<S: Store>(store: &S, t: &Fixture<impl Store>) -> Inbox<S> {
    Inbox::open(store, &t.settings()).await.expect("the bucket opens")
}

fn delivery(id: &str) -> Delivery {
    Delivery { id: id.into(), from: "operator:ada".into(), text: format!("about {id}"), at: Timestamp::UNIX_EPOCH }
}

async fn waiting<S: Store>(inbox: &Inbox<S>, seat: &str) -> Vec<Row<Waiting>> {
    inbox.waiting(seat, 1000).await.expect("a definite answer")
}

fn ids(rows: &[Row<Waiting>]) -> Vec<&str> {
    rows.iter().map(|row| &*row.record.delivery.id).collect()
}

/// Of many concurrent sends of one id, one is new. Every reader sees the deliveries in the same order.
pub async fn deliveries_wait_once_and_in_one_order<S: Store>(t: Fixture<S>) {
    let i = inbox(&t.store, &t).await;
    for id in ["b", "a", "c.1"] {
        assert!(matches!(i.send("alpha", None, &delivery(id)).await, Ok(Some(_))));
    }
    assert_eq!(i.send("alpha", None, &delivery("a")).await, Ok(None));
    let found = waiting(&i, "alpha").await;
    assert_eq!((ids(&found), &found[1].record.delivery), (vec!["b", "a", "c.1"], &delivery("a")));

    let names: Vec<String> = (0..20).map(|n| format!("m{n}")).collect();
    let sent = join_all(names.iter().chain(&names).map(async |id| i.send("beta", None, &delivery(id)).await)).await;
    assert_eq!(sent.iter().filter(|told| matches!(told, Ok(Some(_)))).count(), 20, "{sent:?}");
    assert!(sent.iter().all(Result::is_ok), "{sent:?}");
    let (all, other) = (waiting(&i, "beta").await, waiting(&inbox(&t.store, &t).await, "beta").await);
    assert_eq!((all.len(), &all), (20, &other));
    assert_eq!(i.waiting("beta", 3).await.expect("a definite answer"), all[..3], "the oldest");
    assert_eq!(i.seats_waiting().await, Ok(["alpha", "beta"].map(str::to_owned).into()));
}

/// A sender without an answer sends the same id again, and the delivery waits once.
pub async fn delivery_without_an_answer_is_sent_again<S: Store>(t: Fixture<S>) {
    let i = inbox(&t.store, &t).await;
    for (fault, is_stored) in [(Fault::DropRequest, false), (Fault::DropReply, true)] {
        let (f, id) = (inbox(&failing(&t, fault), &t).await, format!("{fault:?}"));
        assert_unknown(f.send("alpha", None, &delivery(&id)).await, "send", Landing::InFlight);
        assert_unknown(f.waiting("alpha", 9).await, "waiting", Landing::Settled);
        assert_unknown(f.seats_waiting().await, "seats_waiting", Landing::Settled);
        assert_eq!(i.send("alpha", None, &delivery(&id)).await.map(|new| new.is_some()), Ok(!is_stored));
    }
    assert_eq!(ids(&waiting(&i, "alpha").await), ["DropRequest", "DropReply"]);
}

/// Removing a delivery spares a later one with the same id, also when the removal is repeated.
pub async fn delivery_is_removed_at_its_revision<S: Store>(t: Fixture<S>) {
    let i = inbox(&t.store, &t).await;
    for id in ["a", "b"] {
        assert!(matches!(i.send("alpha", None, &delivery(id)).await, Ok(Some(_))));
    }
    let found = waiting(&i, "alpha").await;
    i.remove(&found[0]).await.expect("a definite answer");
    assert_eq!(ids(&waiting(&i, "alpha").await), ["b"]);
    assert!(matches!(i.send("alpha", None, &delivery("a")).await, Ok(Some(_))));
    i.remove(&found[0]).await.expect("a definite answer");
    assert_eq!(ids(&waiting(&i, "alpha").await), ["b", "a"]);
}

/// A turn counts from its beginning, so the next holder of the seat knows of a turn that was cut off.
pub async fn turns_are_counted_across_holders<S: Store>(t: Fixture<S>) {
    let first = inbox(&t.store, &t).await;
    let none = first.failures("alpha").await.expect("a definite answer");
    let begun = first.change_failures(&none, |counts| counts.begin("a", 1)).await.expect("a definite answer");
    assert_eq!((none.record.with("a"), begun.record.with("a")), (0, 1));

    let next = inbox(&t.store, &t).await;
    let found = next.failures("alpha").await.expect("a definite answer");
    assert_eq!(found, begun);
    let again = next.change_failures(&found, |counts| counts.begin("a", 2)).await.expect("a definite answer");
    assert_eq!(again.record.with("a"), 2);
    // The first holder lost the seat, and takes its turn back late. It may repeat that.
    for _ in 0..2 {
        first.change_failures(&begun, |counts| counts.spare(1)).await.expect("a definite answer");
    }
    let third = next.change_failures(&again, |counts| counts.begin("a", 3)).await.expect("a definite answer");
    let mut left = Failures::none("alpha");
    left.begin("a", 2);
    left.begin("a", 3);
    assert_eq!(third.record, left);
    assert_eq!(first.failures("alpha").await.expect("a definite answer"), third);
    assert_eq!(first.failures("beta").await.expect("a definite answer").record.with("a"), 0);
}

/// A call that was interrupted is completed by the next one. A replayed letter waits again, without its old failures.
pub async fn dead_letter_is_stored_once_and_replayed<S: Store>(t: Fixture<S>) {
    let i = inbox(&t.store, &t).await;
    assert!(matches!(i.send("alpha", None, &delivery("a")).await, Ok(Some(_))));
    let found = waiting(&i, "alpha").await.remove(0);
    let begun =
        i.change_failures(&i.failures("alpha").await.expect("a definite answer"), |counts| counts.begin("a", 1)).await;
    assert_eq!(begun.expect("a definite answer").record.with("a"), 1);

    let f = inbox(&failing_at(&t, BucketVerb::Purge, Fault::DropRequest), &t).await;
    assert!(f.give_up(&found, &Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH), None).await.is_err());
    assert_eq!(
        (ids(&waiting(&i, "alpha").await), i.dead_letters().await.expect("a definite answer").len()),
        (vec!["a"], 1)
    );
    i.give_up(&found, &Outcome::dead_letter(&"é".repeat(VALUE_BYTES_MAX), Timestamp::UNIX_EPOCH), None)
        .await
        .expect("a definite answer");
    let letters = i.dead_letters().await.expect("a definite answer");
    assert_eq!(
        (letters.len(), &letters[0].record.delivery, &*letters[0].record.error),
        (1, &delivery("a"), "it broke")
    );
    assert_eq!(waiting(&i, "alpha").await, []);

    assert_eq!(i.replay("alpha", "b").await, Ok(false));
    let told = join_all((0..4).map(|_| i.replay("alpha", "a"))).await;
    assert!(told.contains(&Ok(true)), "{told:?}");
    assert_eq!(
        (ids(&waiting(&i, "alpha").await), i.dead_letters().await.expect("a definite answer")),
        (vec!["a"], vec![])
    );
    assert_eq!(i.failures("alpha").await.expect("a definite answer").record.with("a"), 0);
}

/// A dead letter is replayed while its delivery still waits. The removal of the old delivery then spares the new one.
pub async fn replay_during_a_give_up_keeps_the_delivery<S: Store>(t: Fixture<S>) {
    let i = inbox(&t.store, &t).await;
    assert!(matches!(i.send("alpha", None, &delivery("a")).await, Ok(Some(_))));
    let found = waiting(&i, "alpha").await.remove(0);
    let f = inbox(&failing_at(&t, BucketVerb::Purge, Fault::DropRequest), &t).await;
    assert!(f.give_up(&found, &Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH), None).await.is_err());
    assert_eq!(i.replay("alpha", "a").await, Ok(true));
    i.remove(&found).await.expect("a definite answer");
    assert_eq!((ids(&waiting(&i, "alpha").await), i.dead_letters().await), (vec!["a"], Ok(vec![])));
}

/// What a seat has now is deleted, and nothing of another seat.
pub async fn inbox_of_one_seat_is_cleared<S: Store>(t: Fixture<S>) {
    let i = inbox(&t.store, &t).await;
    for seat in ["alpha", "alpha.1", "beta"] {
        assert!(matches!(i.send(seat, None, &delivery("a")).await, Ok(Some(_))));
    }
    assert!(matches!(i.send("alpha", None, &delivery("b")).await, Ok(Some(_))));
    let found = waiting(&i, "alpha").await.remove(0);
    i.give_up(&found, &Outcome::dead_letter("it broke", Timestamp::UNIX_EPOCH), None).await.expect("a definite answer");
    i.change_failures(&i.failures("gamma").await.expect("a definite answer"), |counts| counts.begin("a", 1))
        .await
        .expect("a definite answer");
    assert_eq!(i.seats_known().await, Ok(["alpha", "alpha.1", "beta", "gamma"].map(str::to_owned).into()));
    assert_eq!(i.clear("alpha").await, Ok(2));
    assert_eq!(i.clear("gamma").await, Ok(1));
    assert_eq!(i.seats_known().await, Ok(["alpha.1", "beta"].map(str::to_owned).into()));
}

/// Webhooks have a queue of their own.
pub async fn webhooks_wait_apart_from_deliveries<S: Store>(t: Fixture<S>) {
    let i = inbox(&t.store, &t).await;
    let hook = |id: &str| Hook {
        integration: "shop".into(),
        id: id.into(),
        sender_id: None,
        signature: Some("sha256=00".into()),
        body: "{\"n\": 1}\n".into(),
        ..Hook::default()
    };
    for id in ["h2", "h1", "h2"] {
        assert!(matches!(i.offer_webhook(&hook(id), 0).await, Ok(Offered::Stored(_))));
    }
    assert_eq!(i.seats_waiting().await, Ok([].into()));
    let hooks = i.hooks(0, 9).await.expect("a definite answer");
    let found: Vec<&Hook> = hooks.iter().map(|row| &row.record).collect();
    assert_eq!(found, [&hook("h2"), &hook("h1")]);
    assert_eq!(i.hooks(hooks[0].revision, 9).await, Ok(hooks[1..].to_vec()));
    assert!(matches!(i.offer_webhook(&hook("h3"), 0).await, Ok(Offered::Stored(_))));
    // Two are read with a scan, because three wait.
    let later = i.hooks(hooks[0].revision, 2).await.expect("a definite answer");
    assert_eq!(later.iter().map(|row| &row.record).collect::<Vec<_>>(), [&hook("h1"), &hook("h3")]);
    assert_eq!(i.hooks(later[1].revision, 2).await, Ok(vec![]));
    i.remove(&hooks[0]).await.expect("a definite answer");
    assert_eq!(i.hooks(0, 9).await, Ok(later));
}

/// A bad name, or a delivery that would not fit as a dead letter, is refused before any request is sent.
pub async fn bad_delivery_is_refused_before_anything_is_asked<S: Store>(t: Fixture<S>) {
    let (store, asked) = counted(&t);
    let i = inbox(&store, &t).await;
    assert_refused(i.send("", None, &delivery("a")).await, "seat");
    assert_refused(i.send("alpha", None, &delivery("")).await, "id");
    assert_refused(i.send("alpha", None, &delivery(&"a".repeat(2000))).await, "id");
    assert_refused(i.waiting("", 1).await, "seat");
    assert_refused(i.replay("alpha", "").await, "id");
    let large = Delivery { text: "x".repeat(VALUE_BYTES_MAX - 1000), ..delivery("a") };
    assert_refused(i.send("alpha", None, &large).await, "value");
    assert_eq!(asked.load(Ordering::Relaxed), 0, "nothing was asked");
}
