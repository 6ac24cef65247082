//! The pure paths: everything that a node computes regularly, without a broker.
//!
//! The instruction gate and criterion use this one list. A path has no randomness and no hash map, and no
//! branch on a clock, so that its number of instructions is constant.
//!
//! Inputs to parse are copied to the heap. The linker may put a literal at any address, and a search costs up to 6 % more when
//! its text is unaligned.
//!
//! Tests: in this file.

use std::hint::black_box;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use coordproto::attempt::AttemptId;
use coordproto::jetstream::direct::DirectBatch;
use coordproto::jetstream::{info, message, puback, verdict};
use coordproto::key::{Key, Resource};
use coordproto::lease::{LeaseExpiry, step};
use coordproto::listing::{self, CollectedRecords, KeyIndex, KeyVersion, StreamState};
use coordproto::record::budget::BudgetRecord;
use coordproto::record::lease::LeaseRecord;
use coordproto::tally::{self, Ceilings};
use coordproto::window::{WindowLabel, Windows, Zone};
use engine::env::Env;
use engine::jetstream::pending::{self, NEVER, PendingRequests, ReplyCapacity, ReplyRouting, RequestEvent, WheelTick};
use engine::metrics::CountingBench;
use jiff::Timestamp;

use crate::work::{Path, Work, each, on};
use crate::{budget, index_reply, leader_reply, record, seat, subject, trail};

/// The scan misses one key in this many, which are then read from the leader.
const LOST: usize = 100;

/// The number of other pending requests.
const WAITING: usize = 1_000;

const STORED: &[u8] = br#"{"stream":"KV_crewlet_leases","seq":1234567}"#;
const REFUSED: &[u8] = br#"{"error":{"code":400,"err_code":10071,"description":"wrong last sequence: 1234567"},"stream":"KV_crewlet_leases","seq":0}"#;
const PLAIN: &str = "seat:s00042";
const ESCAPED: &str = "seat:Équipe de nuit/α.1";

/// All paths, in the order of the tables.
pub const ALL: [Path; 32] = [
    Path::quick("key: encode, plain", || on(PLAIN.to_owned(), |name| done(Resource::parse(name)))),
    Path::quick("key: encode, escaped", || on(ESCAPED.to_owned(), |name| done(Resource::parse(name)))),
    Path::quick("key: decode, plain", || decoded(PLAIN)),
    Path::quick("key: decode, escaped", || decoded(ESCAPED)),
    Path::quick("lease record: encode", || on(record(), |record| done(record.encode()))),
    Path::quick("lease record: decode", || on(record().encode(), |wire| done(LeaseRecord::decode(wire, 1_234_567)))),
    Path::quick("budget record: encode", || on(budget(), |record| done(record.encode()))),
    Path::quick("budget record: decode", || on(budget().encode(), |wire| done(BudgetRecord::decode(wire)))),
    Path::quick("acknowledgement: stored", || on(STORED.to_vec(), |reply| done(puback::parse(reply)))),
    Path::quick("acknowledgement: refused", || on(REFUSED.to_vec(), |reply| done(puback::parse(reply)))),
    Path::quick("leader read", || {
        let subject = subject(42);
        on(leader_reply(), move |reply| done(message::parse(reply.as_bytes(), &subject)))
    }),
    Path::quick("headers: a record of a batch", headers),
    Path::quick("headers: a delivery of a pass", || {
        let reply = "$JS.ACK.KV_crewlet_leases.a3c59ff1b2d4e608.1.1234567.42.1767323045148754874.958".to_owned();
        on(reply, |reply| done(message::coordinates(reply)))
    }),
    Path::quick("index: 100 keys", || indexed(100)),
    Path::long("index: 10,000 keys", || indexed(10_000)),
    Path::quick("verdict: a put is stored", || {
        on(STORED.to_vec(), |reply| done(verdict::put(Some(7), None, puback::parse(reply))))
    }),
    Path::quick("verdict: a put is lost", || {
        on(REFUSED.to_vec(), |reply| done(verdict::put(Some(7), None, puback::parse(reply))))
    }),
    Path::quick("verdict: the step of a claim", || {
        on(record(), |record| {
            let written = instant();
            let now = instant();
            let live = record.is_live(written, LeaseExpiry::ByAge(Duration::from_secs(45)), now);
            black_box(step(Some(record), live, "n007:9f86d081884c7d65"));
        })
    }),
    Path::quick("certification: 100 keys", || certified(100)),
    Path::long("certification: 10,000 keys", || certified(10_000)),
    Path::quick("proof of a copy: 100 keys", || proved(100)),
    Path::quick("windows at an instant", || on((instant(), zone()), |(now, zone)| done(Windows::at(*now, zone)))),
    Path::quick("window label: write", || {
        let windows = windows();
        on(windows, |windows| {
            coordproto::window::Period::ALL.into_iter().for_each(|period| done(windows[period].label.to_string()))
        })
    }),
    Path::quick("window label: read", || {
        on(["2026-01-02", "2026-W01", "2026-01"].map(str::to_owned), |texts| {
            texts.iter().for_each(|text| done(text.parse::<WindowLabel>()))
        })
    }),
    Path::quick("tally: a charge is admitted", || charged(9_999_999)),
    Path::quick("tally: a charge is refused", || charged(1_000)),
    Path::quick("tally: the first charge of a window", || {
        let windows = windows();
        let ceilings = ceilings(9_999_999);
        on((), move |()| done(tally::charge(None, &windows, &ceilings, 1_234, instant())))
    }),
    Path::quick("tally: spend after the fact", || {
        let windows = windows();
        on(budget(), move |record| {
            done(tally::charge_all(Some(record), [tally::TokenCharge::Post { tokens: 1_234, windows: &windows }]))
        })
    }),
    Path::quick("attempt: the header of a write, 10 others", || {
        on(trail(10), |trail| {
            let own = AttemptId { writer: 0x3f_9a0c_21d1, number: 43 };
            done(trail.extended(1_234_567, own, |_| false))
        })
    }),
    Path::quick("pending: asked, answered and gone", answered),
    Path::quick("pending: a tick, one of 1,000 is due", ticked),
    Path::quick("metrics: count one operation", || {
        on((Env::seeded(1), CountingBench::default()), |(env, counters)| counters.count(env))
    }),
];

/// Consumes a result, so that the compiler cannot remove the work.
fn done<T>(outcome: T) {
    black_box(outcome);
}

/// The path with this name.
///
/// # Panics
/// If there is no such path.
pub fn named(name: &str) -> Path {
    *ALL.iter().find(|path| path.name == name).unwrap_or_else(|| panic!("no path is called {name:?}"))
}

/// The fixed time of all paths.
///
/// # Panics
/// Never.
pub fn instant() -> Timestamp {
    Timestamp::from_second(1_767_323_045).expect("an instant of 2026")
}

fn zone() -> Zone {
    Zone::parse("timezone", "Europe/Berlin").expect("a zone")
}

/// The windows at [`instant`].
///
/// # Panics
/// Never.
pub fn windows() -> Windows {
    Windows::at(instant(), &zone()).expect("an instant within the calendar")
}

fn ceilings(day: u64) -> Ceilings {
    Ceilings::parse([("day", day), ("month", 99_999_999)]).expect("two ceilings")
}

fn decoded(name: &str) -> Box<dyn Work> {
    let key = Resource::parse(name).expect("a good name").key().as_str().to_owned();
    on(key, |key| done(Key::parse(key)))
}

fn headers() -> Box<dyn Work> {
    let subject = subject(42);
    let headers = [
        ("Nats-Expected-Last-Subject-Sequence", "1234566".to_owned()),
        ("Nats-Stream", "KV_crewlet_leases".to_owned()),
        ("Nats-Subject", subject),
        ("Nats-Sequence", "1234567".to_owned()),
        ("Nats-Time-Stamp", "2026-01-02T03:04:05.148754874Z".to_owned()),
        ("Nats-Num-Pending", "99".to_owned()),
        ("Nats-Last-Sequence", "0".to_owned()),
    ];
    on(headers, |headers| {
        let mut batch = DirectBatch::of("KV_crewlet_leases");
        let part = batch.take(None, None, headers.iter().map(|(name, value)| (*name, value.as_str())));
        assert!(part.is_ok());
        done(part);
    })
}

fn indexed(keys: usize) -> Box<dyn Work> {
    on(Bytes::from(index_reply(keys)), |reply| done(info::parse(reply)))
}

fn version(n: usize) -> KeyVersion {
    KeyVersion { revision: n as u64 + 1, written: instant(), value: Some(Bytes::from_static(b"a value")) }
}

/// A scan that misses some keys: compares it with the index, resolves the missing keys, and builds the listing.
fn certified(keys: usize) -> Box<dyn Work> {
    let names: Vec<Key> = (0..keys).map(|n| seat(n).key().clone()).collect();
    let index =
        KeyIndex::of_keys(names.clone(), StreamState { clock: instant(), last_seq: keys as u64, records: keys as u64 });
    let delivered = move |_| {
        let mut collected = CollectedRecords::default();
        for (n, name) in names.iter().enumerate().filter(|(n, _)| n % LOST != 0) {
            collected.take(name.clone(), version(n));
        }
        collected
    };
    each(delivered, move |mut collected| {
        for (n, name) in collected.to_read(&index).into_iter().enumerate() {
            let settled = collected.settle(&name, Some(version(n * LOST)), &index);
            assert_eq!(settled, Ok(true), "live, and newer than what was delivered");
        }
        collected.finish(&index)
    })
}

/// Checks that a replica's copy contains the barrier, and returns its live keys.
fn proved(keys: usize) -> Box<dyn Work> {
    let copy: Vec<(Key, KeyVersion)> = (0..keys).map(|n| (seat(n).key().clone(), version(n))).collect();
    let barrier = copy[keys / 2].0.clone();
    let filter = coordproto::key::KeyClass::seat().filter();
    each(
        move |_| copy.clone(),
        move |copy| {
            assert_eq!(listing::prove(&copy, &barrier, 1), Ok(()));
            listing::live(copy, &filter)
        },
    )
}

/// Creates pending requests. In each tick, one of them is due for a resend.
fn waiting() -> (PendingRequests<Bytes>, Vec<pending::RequestKey>) {
    let mut pending = PendingRequests::with_capacity(WAITING + 1);
    let keys = (1..=WAITING as WheelTick).map(|tick| pending.insert(NEVER, tick, ReplyCapacity::Answer)).collect();
    (pending, keys)
}

/// The cost of one request beside other pending ones.
fn answered() -> Box<dyn Work> {
    let (mut pending, _) = waiting();
    let mut context = Context::from_waker(Waker::noop());
    each(
        |_| Bytes::from_static(STORED),
        move |reply| {
            let key = pending.insert(WAITING as WheelTick, NEVER, ReplyCapacity::Answer);
            assert!(pending.poll(key, &mut context).is_pending(), "it has no answer yet");
            if let ReplyRouting::Taken(Some(waker)) = pending.deliver(key, reply, true) {
                waker.wake();
            }
            let told = pending.poll(key, &mut context);
            pending.remove(key);
            told
        },
    )
}

/// A timer tick with one due request, which stays pending. It is due again a thousand ticks later.
fn ticked() -> Box<dyn Work> {
    let (mut pending, keys) = waiting();
    let mut context = Context::from_waker(Waker::noop());
    let mut now = 0;
    let mut wake = Vec::new();
    on((), move |()| {
        let key = keys[now as usize % WAITING];
        now += 1;
        assert!(pending.poll(key, &mut context).is_pending(), "it is not due yet");
        pending.advance(now, &mut wake);
        wake.drain(..).for_each(Waker::wake);
        assert_eq!(pending.poll(key, &mut context), Poll::Ready(RequestEvent::Resend));
        pending.resend_at(key, now + WAITING as WheelTick);
        done(pending.next_due());
    })
}

fn charged(day: u64) -> Box<dyn Work> {
    let windows = windows();
    let ceilings = ceilings(day);
    on(budget(), move |record| done(tally::charge(Some(record), &windows, &ceilings, 1_234, instant())))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::instructions::INSTRUCTIONS;

    #[test]
    fn instruction_table_has_exactly_the_paths() {
        let rows: Vec<String> = INSTRUCTIONS.read().expect("a table").rows.into_iter().map(|(name, _)| name).collect();
        assert_eq!(rows, ALL.iter().map(|path| path.name).collect::<Vec<_>>());
    }

    #[test]
    fn every_path_has_a_name_of_its_own_and_runs() {
        let names: BTreeSet<&str> = ALL.iter().map(|path| path.name).collect();
        assert_eq!(names.len(), ALL.len());
        for path in ALL {
            assert!(!path.name.contains(['|', '\n']), "{}: a table has no room for that", path.name);
            path.warm();
        }
    }
}
