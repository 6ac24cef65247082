//! The last exchanges of each seat, which the seat's next holder reads.

use coordproto::slot::HISTORIES;
use crewlet_state::slots::conversations::Conversations;
use crewlet_state::slots::histories::Histories;
use engine::slots::table::{ChangeAnswer, Row};
use engine::store::Store;
use engine::store::faulty::Fault;
use jiff::Timestamp;
use nodeproto::record::history::{Exchange, History};
use nodeproto::record::work::OpenWork;

use crate::Fixture;
use crate::rows::{bucket, faulty, may_land, refused, settled, stored, undecodable};

async fn histories<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Histories<S> {
    Histories::open(store, &t.settings()).await.expect("the bucket opens")
}

/// The history that a holder with this token writes.
fn history(token: u64, asked: &str) -> History {
    let mut history = History::new("ada", None);
    history.token = token;
    history.exchanges.push(Exchange { at: Timestamp::UNIX_EPOCH, asked: asked.to_owned(), replied: "yes".to_owned() });
    history
}

/// A holder that lost its seat finds the newer holder's history, and replaces nothing.
pub async fn history_of_an_earlier_holder_does_not_replace_a_newer_one<S: Store>(t: Fixture<S>) {
    let h = histories(&t, &t.store).await;
    assert_eq!(h.get(("ada", None)).await.unwrap(), None);
    let ChangeAnswer::Applied(first) = h.upsert(&history(1, "one"), 0).await.unwrap() else {
        panic!("it is the first")
    };
    let ChangeAnswer::Applied(second) = h.upsert(&history(2, "two"), first).await.unwrap() else {
        panic!("it was read")
    };
    let newer = Row { record: history(2, "two"), revision: second };
    for revision in [0, first] {
        assert_eq!(h.upsert(&history(1, "late"), revision).await.unwrap(), ChangeAnswer::Conflict(newer.clone()));
    }
    assert_eq!(h.get(("ada", None)).await.unwrap(), Some(newer));
}

/// Without a reply, or with an unreadable record, a history is unknown and never empty.
pub async fn unread_history_is_unknown<S: Store>(t: Fixture<S>) {
    let f = histories(&t, &faulty(&t, Fault::DropRequest)).await;
    settled(f.get(("ada", None)).await);
    may_land(f.upsert(&history(1, "one"), 0).await);
    let h = histories(&t, &t.store).await;
    assert_eq!(refused(h.get(("", None)).await), "handle");
    stored(&bucket(&t, &HISTORIES).await, "ada", "garbage").await;
    undecodable(h.get(("ada", None)).await, "ada");
}

async fn remember<S: Store>(h: &Histories<S>, seat: &str, key: &str) {
    h.put(&History::new(seat, Some(&key.parse().unwrap()))).await.unwrap();
}

/// The keys of a seat's conversations, read in pages of two.
async fn keys<S: Store>(h: &Histories<S>, seat: &str) -> Vec<String> {
    let (mut all, mut next) = (Vec::new(), Some(String::new()));
    while let Some(after) = next {
        let page = h.conversations(seat, &after, 2).await.unwrap();
        assert!(page.histories.len() <= 2);
        all.extend(page.histories.into_iter().map(|history| history.conversation.unwrap().to_string()));
        next = page.next;
    }
    all
}

/// An erasure takes one conversation from every seat. Its key may have special characters.
pub async fn conversations_are_listed_by_pages_and_erased_at_all_seats<S: Store>(t: Fixture<S>) {
    let (h, all) = (histories(&t, &t.store).await, ["*", "a", "a.b", "a0", "ü >"]);
    let c = Conversations::open(&t.store, &t.settings()).await.unwrap();
    h.put(&history(1, "shared")).await.unwrap();
    for key in all {
        remember(&h, "ada", key).await;
        remember(&h, "bob", key).await;
        c.open_work().put(&OpenWork::new(("eve", "c", Some(&key.parse().unwrap())))).await.unwrap();
    }
    assert_eq!(keys(&h, "ada").await, all);
    for (key, seats) in [("*", &["ada", "bob"][..]), ("a", &["ada", "bob"]), ("a", &[]), ("b", &[])] {
        assert_eq!(c.erase(&key.parse().unwrap()).await.unwrap(), seats);
    }
    assert_eq!(keys(&h, "bob").await, all[2..]);
    assert_eq!((h.list().await.unwrap().len(), c.open_work().list().await.unwrap().len()), (1 + 2 * 3, 3));
    settled(histories(&t, &faulty(&t, Fault::DropRequest)).await.conversations("ada", "", 2).await);
}

/// Above their limit, the least recently used conversations leave. Shared histories stay.
pub async fn conversations_above_their_limit_leave_by_their_last_use<S: Store>(t: Fixture<S>) {
    let h = histories(&t, &t.store).await;
    h.put(&history(1, "shared")).await.unwrap();
    for key in ["a", "b", "a", "c", "d"] {
        remember(&h, "ada", key).await;
    }
    assert_eq!(h.trim(4).await, Ok(0));
    // A stale replica counts too few, and leaves the work to the next pass.
    crate::fixture::eventually(&t.env, "one leaves", || async { (h.trim(3).await.unwrap() == 1).then_some(()) }).await;
    assert_eq!(keys(&h, "ada").await, ["a", "c", "d"]);
    assert_eq!(h.list().await.unwrap().len(), 1 + 3);
    remember(&h, "ada", "b").await;
}
