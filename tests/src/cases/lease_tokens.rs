//! Fencing tokens: where they are stored, and that they rise over any record that a claim can meet.
//!
//! `tests/tests/lease_terms/mod.rs` has the cases that need an election, a loss of writes or a wrong clock.

use std::time::Duration;

use coordproto::answer::{Cause, Error};
use coordproto::key::{Key, KeyFilter};
use coordproto::record::lease::{LeaseRecord, PROTOCOL};
use coordproto::record::token_base::{self, BaseRecord, START_MAX, TOKEN_LIMIT};
use coordproto::slot::{DUTIES, EPOCHS, LEASES, Slot};
use engine::lease::{CHECK_LIFETIME, Leases, Refusal, ReleaseAnswer, RenewAnswer, Tenure, raise_bases};
use engine::store::faulty::{Fault, FaultyStore};
use engine::store::{Bucket, ExpectedRevision, OpenError, PutAnswer, ReadConsistency, Store, WriteContent};

use super::lease_faults::at_first_write;
use crate::bench::{bucket, stored, unknown};
use crate::{Fixture, class, eventually, held, refused, resource, terms};

/// A lease of each bucket.
const KINDS: [(&Slot, &str); 2] = [(&LEASES, "seat:a"), (&DUTIES, "lock:a")];

/// A step that the clock makes in twelve days, so no base reaches it by itself.
const FAR: u64 = 1 << 40;

/// A lease's record with the fields that are stored, and its revision.
async fn raw_record<B: Bucket>(bucket: &B, name: &str) -> Option<(LeaseRecord, u64)> {
    let version = bucket.get(resource(name).key()).await.unwrap()?;
    Some((serde_json::from_slice(&version.value?).unwrap(), version.revision))
}

async fn store_release<B: Bucket>(bucket: &B, name: &str, token: u64) -> u64 {
    let record = format!(r#"{{"resource":"{name}","epoch":{token},"ttl_ms":1000,"protocol":{PROTOCOL}}}"#);
    stored(bucket, resource(name).key(), record).await
}

/// Expects that a read, a listing and a refusal show this tenure.
async fn assert_shown<S: Store>(t: &Fixture<S>, reader: &Leases<S>, lease: &Tenure) {
    let view = reader.get(lease.resource()).await.unwrap().expect("held");
    assert_eq!((view.owner.as_str(), view.epoch), (lease.owner(), lease.token()));
    let class = class(lease.resource().class());
    t.lists(vec![view], || async { reader.list(&class, &ReadConsistency::Leader).await.unwrap() }).await;
    let refusal = refused(reader, &terms(reader, lease.resource().name(), "reader:1")).await;
    assert_eq!(refusal, Refusal::Held { by: lease.owner().into(), epoch: Some(lease.token()) });
}

/// Readers see the same token before and after the first renewal.
pub async fn claim_stores_its_base_and_every_later_write_its_token<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let reader = t.leases().await;
    for (slot, name) in KINDS {
        let bucket = bucket(&t, slot).await;
        let assert_token_is_stored = async |lease: &Tenure| {
            let (record, _) = raw_record(&bucket, name).await.unwrap();
            assert_eq!((record.epoch, record.base), (Some(lease.token()), None), "{name}");
        };
        let released = held(&leases, &terms(&leases, name, "n1:1")).await;
        assert_eq!(leases.release(&released).await.unwrap(), ReleaseAnswer::Released);
        assert_token_is_stored(&released).await;

        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        let (record, revision) = raw_record(&bucket, name).await.unwrap();
        assert_eq!((record.epoch, record.base), (None, Some(lease.token() - revision)), "{name}");
        assert_shown(&t, &reader, &lease).await;
        assert_eq!(leases.renew(&lease).await.unwrap(), RenewAnswer::Extended);
        assert_token_is_stored(&lease).await;
        assert_shown(&t, &reader, &lease).await;
    }
}

/// `epochs` never expires, so a key for each name would stay for ever.
pub async fn name_of_a_lease_leaves_no_key_in_epochs<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    for name in ["seat:a", "node:n1", "worker:a", "lock:a"] {
        let lease = held(&leases, &terms(&leases, name, "n1:1")).await;
        assert_eq!(leases.release(&lease).await.unwrap(), ReleaseAnswer::Released);
    }
    let epochs = bucket(&t, &EPOCHS).await;
    let index = epochs.index(&KeyFilter::every(), epochs.deadline()).await.unwrap();
    let mut keys = Vec::from_iter(index.keys().filter(|key| *key != Key::barrier()));
    keys.sort_unstable();
    assert_eq!(keys, [&DUTIES, &LEASES].map(token_base::key));
}

/// The same owner claims again after its record is gone. The new record has no `epoch` yet, and is still not the old tenure's.
pub async fn former_tenure_does_not_renew_the_next_claim_of_its_owner<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let again = t.leases().await;
    for (slot, name) in KINDS {
        let former = held(&leases, &terms(&leases, name, "n1:1")).await;
        assert_eq!(bucket(&t, slot).await.purge(former.resource().key(), u64::MAX - 1).await.unwrap(), 1);
        let lease = held(&again, &terms(&again, name, "n1:1")).await;
        assert!(lease.token() > former.token(), "{name}");
        assert_eq!(leases.renew(&former).await.unwrap(), RenewAnswer::Lost);
        assert_eq!(again.renew(&lease).await.unwrap(), RenewAnswer::Extended);
    }
}

/// A marker keeps no token. The tenure before it had a base that the claimer does not know yet.
pub async fn claim_over_a_removal_marker_opens_the_base_again<S: Store>(t: Fixture<S>) {
    let early = t.leases().await;
    let first = held(&early, &terms(&early, "lock:first", "n1:1")).await;
    raise_bases(&bucket(&t, &EPOCHS).await, first.token() + FAR).await.unwrap();
    let late = t.leases().await;
    for (slot, name) in KINDS {
        let removed = held(&late, &terms(&late, name, "n2:1")).await;
        assert!(removed.token() > first.token() + FAR, "{name} is above the floor");
        let put =
            bucket(&t, slot).await.put(removed.resource().key(), WriteContent::Removal, ExpectedRevision::Any).await;
        assert!(matches!(put, Ok(PutAnswer::Stored(_))), "{put:?}");
        assert!(held(&early, &terms(&early, name, "n1:1")).await.token() > removed.token(), "{name}");
    }
}

/// No base explains the record's token, as after a loss of `epochs`. The forced base is stored for every process.
pub async fn record_with_a_token_above_the_base_forces_a_higher_base<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let high = held(&leases, &terms(&leases, "lock:first", "n1:1")).await.token() + FAR;
    for (slot, name) in KINDS {
        store_release(&bucket(&t, slot).await, name, high).await;
        assert!(held(&leases, &terms(&leases, name, "n1:1")).await.token() > high, "{name}");
    }
    let later = t.leases().await;
    for name in ["seat:b", "lock:b"] {
        assert!(held(&later, &terms(&later, name, "n2:1")).await.token() > high, "{name}");
    }
}

/// A record whose token leaves no room is unknown, and costs the other leases nothing. A base at the limit grants nothing.
pub async fn no_token_reaches_two_to_the_53<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let duties = bucket(&t, &DUTIES).await;
    for token in [TOKEN_LIMIT - 1, u64::MAX] {
        let revision = store_release(&duties, "lock:end", token).await;
        let error = unknown(leases.claim(&terms(&leases, "lock:end", "n1:1")).await);
        assert!(error.to_string().contains("2^53"), "{error}");
        assert_eq!(raw_record(&duties, "lock:end").await.unwrap().1, revision);
    }
    assert!(held(&leases, &terms(&leases, "lock:a", "n1:1")).await.token() < START_MAX);

    store_release(&duties, "lock:high", START_MAX).await;
    let high = held(&leases, &terms(&leases, "lock:high", "n1:1")).await;
    assert!((START_MAX + 1..TOKEN_LIMIT).contains(&high.token()), "{}", high.token());

    raise_bases(&bucket(&t, &EPOCHS).await, TOKEN_LIMIT - 1).await.unwrap();
    let at_the_limit = t.leases().await;
    unknown(at_the_limit.claim(&terms(&at_the_limit, "lock:b", "n1:1")).await);
}

/// A process with an old base relies on the released record to show it the last token.
pub async fn rollback_stores_at_least_the_token_that_it_replaces<S: Store>(t: Fixture<S>) {
    let faulty = FaultyStore::new(t.store.clone(), t.env.clone(), |_| Fault::None);
    let leases = t.leases_on(&faulty, t.config()).await;
    let duties = bucket(&t, &DUTIES).await;
    for (name, fault) in [("lock:unsent", Fault::DropRequest), ("lock:stored", Fault::DropReply)] {
        let former = held(&leases, &terms(&leases, name, "n1:1")).await;
        assert_eq!(leases.release(&former).await.unwrap(), ReleaseAnswer::Released);
        let (_, released_at) = raw_record(&duties, name).await.unwrap();
        faulty.choose(at_first_write(fault));
        unknown(leases.claim(&terms(&leases, name, "n2:1")).await);
        let is_rollback = |(record, revision): &(LeaseRecord, u64)| *revision > released_at && record.owner.is_none();
        let rolled_back = || async { raw_record(&duties, name).await.filter(is_rollback) };
        let (record, _) = eventually(&t.env, "the claim is rolled back", rolled_back).await;
        // Readers may have seen the token of the stored claim.
        let least = former.token() + u64::from(fault == Fault::DropReply);
        assert!(record.epoch >= Some(least) && record.base.is_none(), "{record:?} after {}", former.token());
    }
}

/// Neither a running process nor a new one gets a lease, and the failed claim leaves its lease free.
pub async fn base_of_a_later_protocol_is_a_final_error<S: Store>(t: Fixture<S>) {
    let leases = t.leases().await;
    let later = BaseRecord { protocol: PROTOCOL + 1, ..BaseRecord::above(0) };
    stored(&bucket(&t, &EPOCHS).await, &token_base::key(&DUTIES), later.encode()).await;
    t.env.sleep(CHECK_LIFETIME).await;
    let error = unknown(leases.claim(&terms(&leases, "lock:a", "n1:1")).await);
    assert_eq!(error.cause, Cause::LaterProtocol(PROTOCOL + 1));
    assert!(!engine::Error::from(Error::Unknown(error)).is_retriable());
    let is_free = || async { leases.get(&resource("lock:a")).await.unwrap().is_none().then_some(()) };
    eventually(&t.env, "the claim is rolled back", is_free).await;

    let Err(error) = Leases::open(t.env.clone(), &t.store, &t.config()).await else { panic!("it has opened") };
    assert!(
        matches!(&error, OpenError::Unknown(unknown) if unknown.cause == Cause::LaterProtocol(PROTOCOL + 1)),
        "{error}"
    );
    assert!(!error.is_retriable());
}

/// Only a new handle creates a base again. The clock then keeps its tokens above the earlier ones.
pub async fn missing_base_is_a_final_error_until_a_new_handle_creates_it<S: Store>(t: Fixture<S>) {
    let leases = t.leases_of(Duration::from_secs(600)).await;
    let mut former = Vec::new();
    for (slot, name) in KINDS {
        former.push(held(&leases, &terms(&leases, name, "n1:1")).await);
        assert_eq!(bucket(&t, slot).await.purge(resource(name).key(), u64::MAX - 1).await.unwrap(), 1);
    }
    let epochs = bucket(&t, &EPOCHS).await;
    assert_eq!(epochs.purge(&token_base::key(&LEASES), u64::MAX - 1).await.unwrap(), 1);
    let put = epochs.put(&token_base::key(&DUTIES), WriteContent::Removal, ExpectedRevision::Any).await;
    assert!(matches!(put, Ok(PutAnswer::Stored(_))), "{put:?}");
    t.env.sleep(CHECK_LIFETIME).await;
    for name in ["seat:b", "lock:b"] {
        let error = unknown(leases.claim(&terms(&leases, name, "n1:1")).await);
        assert!(matches!(error.cause, Cause::BucketLost(_)), "{error}");
    }
    let new = t.leases().await;
    for former in &former {
        let name = former.resource().name();
        assert!(held(&new, &terms(&new, name, "n2:1")).await.token() > former.token(), "{name}");
    }
    held(&leases, &terms(&leases, "lock:c", "n1:1")).await;
}
