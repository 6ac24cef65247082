//! Which node keeps a batch.

use coordproto::slot::CUSTODY;
use engine::safe_default::OrSafeDefault;
use engine::slots::custody::{Custody, CustodyAnswer};
use engine::store::Store;
use engine::store::counting::CountingStore;
use engine::store::faulty::Fault;
use futures_util::future::join_all;

use crate::Fixture;
use crate::rows::{bucket, faulty, may_land, refused, stands, stored, unasked, undecodable, unreadable};

async fn custody<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Custody<S> {
    Custody::open(store, &t.settings()).await.expect("the bucket opens")
}

/// The node that keeps a batch, after a claim by `node`.
async fn keeper<S: Store>(custody: &Custody<S>, batch: &str, node: &str) -> String {
    match custody.claim(batch, node).await.expect("a definite answer") {
        CustodyAnswer::Keep => node.to_owned(),
        CustodyAnswer::Delete(keeper) => keeper,
        CustodyAnswer::KeepAndAskAgain => panic!("the answer is known"),
    }
}

/// The first node to claim a batch keeps it. Every claim, its own included, returns that node.
pub async fn a_batch_has_one_keeper<S: Store>(t: Fixture<S>) {
    let c = custody(&t, &t.store).await;
    for node in ["n1", "n2", "n1", "n3"] {
        assert_eq!(keeper(&c, "b/1", node).await, "n1", "asked by {node}");
    }
    assert_eq!(keeper(&c, "b/2", "n2").await, "n2", "another is another");
}

/// Many concurrent claims all return the same keeper.
pub async fn of_many_who_claim_a_batch_all_are_told_one_keeper<S: Store>(t: Fixture<S>) {
    let c = custody(&t, &t.store).await;
    for round in 0..5 {
        let batch = format!("b{round}");
        let nodes: Vec<String> = (0..16).map(|i| format!("n{i}")).collect();
        let told = join_all(nodes.iter().map(|node| keeper(&c, &batch, node))).await;
        let one = keeper(&c, &batch, "late").await;
        assert!(nodes.contains(&one), "round {round}: {one}");
        for told in told {
            assert_eq!(told, one, "round {round}");
        }
    }
}

/// An empty batch or node name is refused before any request.
pub async fn custody_of_nothing_is_refused<S: Store>(t: Fixture<S>) {
    let store = CountingStore::new(t.store.clone());
    let c = custody(&t, &store).await;
    store.take();
    for (batch, node, what) in [("", "n1", "batch"), ("b", "", "node"), (&*"a".repeat(2000), "n1", "batch")] {
        assert_eq!(refused(c.claim(batch, node).await), what);
    }
    unasked(&store);
}

/// Without a reply the keeper is unknown. A retry returns the actual keeper.
pub async fn without_an_answer_nobody_is_told_a_keeper<S: Store>(t: Fixture<S>) {
    let c = custody(&t, &t.store).await;
    for (batch, fault, keeps) in [("lost", Fault::DropRequest, "n2"), ("landed", Fault::DropReply, "n1")] {
        let unanswered = custody(&t, &faulty(&t, fault)).await.claim(batch, "n1").await;
        may_land(unanswered.clone());
        assert_eq!(
            unanswered.or_safe_default().unwrap(),
            CustodyAnswer::KeepAndAskAgain,
            "its copy may be the only one"
        );
        for node in ["n2", "n1"] {
            assert_eq!(keeper(&c, batch, node).await, keeps);
        }
    }
    may_land(custody(&t, &unreadable(&t)).await.claim("lost", "n1").await);
    assert_eq!(c.claim("", "n1").await.or_safe_default().unwrap_err().what, "batch");
}

/// An undecodable keeper is unknown, and is not replaced.
pub async fn a_keeper_that_cannot_be_read_is_unknown<S: Store>(t: Fixture<S>) {
    let (c, b) = (custody(&t, &t.store).await, bucket(&t, &CUSTODY).await);
    for value in ["garbage", r#"{"batch":"b"}"#, r#"{"batch":"b","node":""}"#, r#"{"batch":"c","node":"n1"}"#] {
        let revision = stored(&b, "b", value).await;
        undecodable(c.claim("b", "n1").await, "b");
        assert_eq!(stands(&b, "b").await.expect("it stands").0, revision);
    }
    stored(&b, "b", r#"{"events":4,"batch":"b","node":"n9"}"#).await;
    assert_eq!(keeper(&c, "b", "n1").await, "n9", "a newer build's");
}
