//! The one record of a fleet's keys.

use coordproto::record::secret::SealedValue;
use coordproto::slot::OBJECTS;
use crewlet_state::slots::keys::Keys;
use engine::slots::table::{ChangeAnswer, Row};
use engine::store::Store;
use engine::store::faulty::Fault;
use nodeproto::record::keys::{FleetKeys, StoredKey};

use crate::Fixture;
use crate::rows::{bucket, faulty, settled, stored, undecodable};

async fn keys<S: Store, T: Store>(t: &Fixture<T>, store: &S) -> Keys<S> {
    Keys::open(store, &t.settings()).await.expect("the bucket opens")
}

/// The record of a node that made this key.
fn made(id: &str) -> FleetKeys {
    let mut record = FleetKeys::default();
    record.keys.insert(id.to_owned(), StoredKey::new(SealedValue::new(vec![0, 2, 255]).unwrap()));
    record.current = Some(id.to_owned());
    record
}

/// Two nodes that start together agree: the second finds the key of the first.
pub async fn second_first_key_finds_the_stored_one<S: Store>(t: Fixture<S>) {
    let k = keys(&t, &t.store).await;
    assert_eq!(k.get(()).await.unwrap(), None);
    let ChangeAnswer::Applied(revision) = k.upsert(&made("a"), 0).await.unwrap() else { panic!("it is the first") };
    assert_eq!(k.upsert(&made("b"), 0).await.unwrap(), ChangeAnswer::Conflict(Row { record: made("a"), revision }));
}

/// A node that found no record would make a new key. So a lost reply or an unreadable record is unknown.
pub async fn unread_keys_are_unknown<S: Store>(t: Fixture<S>) {
    settled(keys(&t, &faulty(&t, Fault::DropRequest)).await.get(()).await);
    stored(&bucket(&t, &OBJECTS).await, "keys", "garbage").await;
    undecodable(keys(&t, &t.store).await.get(()).await, "keys");
}
