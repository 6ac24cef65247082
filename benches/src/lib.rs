//! Benchmarks, and the gates that fail when the code gets more expensive.
//!
//! - [`paths`] lists everything that is measured without a broker, for criterion and the instruction gate.
//! - [`baseline`] reads and writes the checked-in tables. [`instructions`] compares counts.
//! - [`timed`] compares operations on real brokers with those of a [`base`] commit.
//! - [`results`] prints and writes what a gate has found.
//! - [`plant`] adds a regression on purpose, to test the gates.
//! - This file has test data with the size and shape of a real fleet.
//!
//! `benches/README.md` explains each gate, its output, and how to update its baseline.

pub mod base;
pub mod baseline;
pub mod instructions;
pub mod paths;
pub mod plant;
pub mod results;
pub mod timed;
pub mod work;

use coordproto::attempt::AttemptTrail;
use coordproto::key::Resource;
use coordproto::record::budget::{BudgetRecord, WindowSpend};
use coordproto::record::lease::LeaseRecord;
use coordproto::window::ByPeriod;

/// The resource of seat number `n`.
///
/// # Panics
/// Never: a number makes a name.
pub fn seat(n: usize) -> Resource {
    Resource::parse(&format!("seat:s{n:05}")).expect("a number makes a name")
}

/// The lease record of a seat.
pub fn record() -> LeaseRecord {
    LeaseRecord {
        resource: "seat:s00042".into(),
        owner: Some("n007:9f86d081884c7d65".into()),
        epoch: None,
        base: Some(1_767_323_045_148_754),
        claim: Some("a3c59ff1b2d4e608".into()),
        ttl_ms: 45_000,
        protocol: coordproto::record::lease::PROTOCOL,
        under: None,
        meta: None,
        acquired_at: "2026-01-02T03:04:05.678Z".parse().ok(),
    }
}

/// The budget record of a company.
pub fn budget() -> BudgetRecord {
    let spend = |label: &str| WindowSpend::none(label.parse().expect("a label"));
    let mut slots = ByPeriod { day: spend("2026-01-02"), week: spend("2026-W01"), month: spend("2026-01") };
    slots.day.spent = 12_345;
    slots.week.spent = 123_456;
    slots.month.spent = 1_234_567;
    BudgetRecord { slots, batches: Default::default(), newer: Default::default() }
}

/// The notes of a record that this many other processes also write.
pub fn trail(others: u64) -> AttemptTrail {
    let earlier = (0..others).map(|n| format!(" {:x}.{}:{}", 0x9f_86d0_8000 + n, 70 + n, 1_234_000 + n));
    let text = format!("3f9a0c21d1.42 1233000{}", earlier.collect::<String>());
    AttemptTrail { over: Some(1_234_566), text: Some(text.into()) }
}

/// A leader's reply to a read of seat number 42.
pub fn leader_reply() -> String {
    let headers =
        base64_simd::STANDARD.encode_to_string("NATS/1.0\r\nNats-Expected-Last-Subject-Sequence: 1234566\r\n\r\n");
    let data = base64_simd::STANDARD.encode_to_string(record().encode());
    let subject = subject(42);
    format!(
        r#"{{"type":"io.nats.jetstream.api.v1.stream_msg_get_response","message":{{"subject":"{subject}","seq":1234567,"hdrs":"{headers}","data":"{data}","time":"2026-01-02T03:04:05.148754874Z"}}}}"#
    )
}

/// The subject of seat number `n` in the bucket `crewlet_leases`.
pub fn subject(n: usize) -> String {
    format!("$KV.crewlet_leases.{}", seat(n).key())
}

/// The reply to `STREAM.INFO` with an index of `keys` seats, as a clustered server sends it.
pub fn index_reply(keys: usize) -> String {
    let index: Vec<String> = (0..keys).map(|n| format!("\"{}\":1", subject(n))).collect();
    format!(
        r#"{{"type":"io.nats.jetstream.api.v1.stream_info_response","total":{keys},"offset":0,"limit":100000,"config":{{"name":"KV_crewlet_leases","subjects":["$KV.crewlet_leases.\u003e"],"retention":"limits","max_age":45000000000,"max_msgs_per_subject":1,"discard":"new","storage":"file","num_replicas":3}},"created":"2026-01-02T03:04:05.147133826Z","state":{{"messages":{keys},"bytes":{bytes},"first_seq":1,"first_ts":"2026-01-02T03:04:05.148754874Z","last_seq":{keys},"last_ts":"2026-01-02T03:04:06.148838508Z","num_subjects":{keys},"subjects":{{{index}}},"consumer_count":1}},"cluster":{{"name":"crewlet","raft_group":"S-R3F-odLRxweL","leader":"n2"}},"ts":"2026-01-02T03:04:07.14980906Z"}}"#,
        bytes = keys * 250,
        index = index.join(","),
    )
}
