//! The crash brake: which seats ended the processes that worked them.

use coordproto::slot::CHANGES;
use crewlet_state::slots::brakes::{Brakes, Crashes};
use engine::safe_default::OrSafeDefault;
use engine::slots::table::{ChangeAnswer, Row};
use engine::store::Store;
use engine::store::faulty::Fault;
use jiff::Timestamp;
use nodeproto::record::brake::{AtWork, Brake, Ended};

use crate::Fixture;
use crate::rows::{bucket, faulty, may_land, refused, settled, stored, undecodable};

async fn brakes<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Brakes<S> {
    Brakes::open(store, &t.settings()).await.expect("the bucket opens")
}

fn at_work(process: &str, seats: &[&str]) -> AtWork {
    let seats = seats.iter().map(|seat| (*seat).to_owned()).collect();
    AtWork { process: process.to_owned(), seats, at: Timestamp::UNIX_EPOCH }
}

/// The next holder of a seat finds the process that ended, and the holder after it does not count it again.
pub async fn process_that_ended_is_counted_once<S: Store>(t: Fixture<S>) {
    let (n1, n2) = (brakes(&t, &t.store).await, brakes(&t, &t.store).await);
    n1.begin(&at_work("n1:a", &["ada"])).await.unwrap();
    n1.begin(&at_work("n1:a", &["ada", "bob"])).await.unwrap();
    let unjudged = |crashes: &Crashes, seat: &str, own: &str| {
        let brake = crashes.brake(seat);
        crashes.unjudged(own, &brake).map(|at_work| at_work.process.clone()).collect::<Vec<_>>()
    };
    let crashes = n2.crashes().await.unwrap();
    assert_eq!(
        [unjudged(&crashes, "ada", "n2:b"), unjudged(&crashes, "eve", "n2:b")],
        [vec!["n1:a".to_owned()], vec![]]
    );
    assert_eq!(unjudged(&crashes, "ada", "n1:a"), [] as [&str; 0], "a process does not count itself");

    let mut brake = crashes.brake("ada").record;
    brake.add(Ended { process: "n1:a".to_owned(), at: Timestamp::UNIX_EPOCH });
    let ChangeAnswer::Applied(revision) = n2.set(&brake, 0).await.unwrap() else { panic!("it is the first") };
    let crashes = n1.crashes().await.unwrap();
    assert_eq!(
        [unjudged(&crashes, "ada", "n3:c"), unjudged(&crashes, "bob", "n3:c")],
        [vec![], vec!["n1:a".to_owned()]]
    );

    let current = Row { record: brake, revision };
    assert_eq!(n1.set(&Brake::none("ada"), 0).await.unwrap(), ChangeAnswer::Conflict(current.clone()));
    assert_eq!((n1.get("ada").await.unwrap(), n1.list().await.unwrap()), (Some(current.clone()), vec![current]));
}

/// Without a reply, or with an unreadable record, a seat starts.
pub async fn unread_brake_lets_a_seat_start<S: Store>(t: Fixture<S>) {
    let f = brakes(&t, &faulty(&t, Fault::DropRequest)).await;
    assert_eq!(f.crashes().await.or_safe_default(), Crashes::default());
    settled(f.get("ada").await);
    may_land(f.begin(&at_work("n1:a", &["ada"])).await);
    may_land(f.set(&Brake::none("ada"), 0).await);
    let b = brakes(&t, &t.store).await;
    assert_eq!(refused(b.get("").await), "seat");
    stored(&bucket(&t, &CHANGES).await, "brake.ada", "garbage").await;
    undecodable(b.crashes().await, "brake.ada");
}
