//! The journals of the nodes: what changed in the fleet lately.

use coordproto::slot::CHANGES;
use crewlet_state::slots::changes::Journals;
use engine::store::Store;
use engine::store::faulty::Fault;
use jiff::Timestamp;
use nodeproto::record::change::{Change, Journal, Kind};

use crate::Fixture;
use crate::rows::{bucket, faulty, may_land, refused, settled, stored, undecodable};

async fn journals<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Journals<S> {
    Journals::open(store, &t.settings()).await.expect("the bucket opens")
}

fn journal(node: &str, seats: &[&str]) -> Journal {
    let mut journal = Journal::new(node);
    for seat in seats {
        let names = vec![(*seat).to_owned()];
        journal.add(Change { at: Timestamp::UNIX_EPOCH, kind: Kind::SeatPaused, names, more: 0, why: String::new() });
    }
    journal
}

/// Each node writes its own journal, and every node reads all of them.
pub async fn journal_replaces_the_earlier_one_of_its_node<S: Store>(t: Fixture<S>) {
    let (n1, n2) = (journals(&t, &t.store).await, journals(&t, &t.store).await);
    n1.write(&journal("n1", &["a"])).await.unwrap();
    n2.write(&journal("n2", &["b"])).await.unwrap();
    n1.write(&journal("n1", &["a", "c"])).await.unwrap();
    let all: Vec<Journal> = n2.list().await.unwrap().into_iter().map(|row| row.record).collect();
    assert_eq!(all, [journal("n1", &["a", "c"]), journal("n2", &["b"])]);
}

/// Without a reply, or with an unreadable journal, the changes are unknown and never fewer.
pub async fn unread_journals_are_unknown<S: Store>(t: Fixture<S>) {
    let f = journals(&t, &faulty(&t, Fault::DropRequest)).await;
    settled(f.list().await);
    may_land(f.write(&journal("n1", &["a"])).await);
    let j = journals(&t, &t.store).await;
    assert_eq!(refused(j.write(&journal("", &["a"])).await), "node");
    stored(&bucket(&t, &CHANGES).await, "journal.n1", "garbage").await;
    undecodable(j.list().await, "journal.n1");
}
