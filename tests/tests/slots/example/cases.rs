//! Greeted newcomers.

use super::greeting::Greeting;
use super::greetings::{Greet, Greetings, greet};
use engine::safe_default::OrSafeDefault;
use engine::store::Store;
use engine::store::faulty::{Fault, FaultyStore};
use futures_util::future::join_all;
use jiff::Timestamp;
use tests::Fixture;

fn greeting(handle: &str) -> Greeting {
    Greeting { handle: handle.to_owned(), at: Timestamp::UNIX_EPOCH }
}

/// Of many concurrent greetings one is the first. Without a reply the node does not greet.
pub async fn a_newcomer_is_greeted_once<S: Store>(t: Fixture<S>) {
    let g = Greetings::open(&t.store, &t.settings()).await.expect("the bucket opens");
    let beta = greeting("beta");
    let told = join_all((0..32).map(|_| greet(&g, &beta))).await;
    assert_eq!(told.into_iter().filter(|told| *told == Ok(Greet::Hello)).count(), 1);

    let dark = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::DropRequest);
    let dark = Greetings::open(&dark, &t.settings()).await.expect("opening never fails");
    let unanswered = greet(&dark, &greeting("gamma")).await;
    assert!(unanswered.as_ref().is_err_and(|error| error.unknown().is_some()));
    assert_eq!(unanswered.or_safe_default(), Ok(Greet::Silence));
    let unnamed = greet(&g, &greeting("")).await.or_safe_default();
    assert!(matches!(unnamed, Err(error) if error.what == "handle"));
}
