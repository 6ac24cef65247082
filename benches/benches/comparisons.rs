//! Compares serde_json and our own scanner with simd-json. `benches/README.md` has the results and the reasons.

mod brief;

use std::hint::black_box;

use benches::{budget, index_reply, record};
use bytes::Bytes;
use coordproto::jetstream::info;
use coordproto::record::budget::BudgetRecord;
use coordproto::record::lease::LeaseRecord;
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use serde_json::{Value, json};

/// simd-json parses in place and needs a copy of the input. The copy is not measured.
fn records(c: &mut Criterion) {
    let mut group = c.benchmark_group("records");
    let lease = record();
    let spend = budget();
    let lease_wire = lease.encode();
    let spend_wire = spend.encode();
    group.bench_function("lease: decode, serde_json", |b| b.iter(|| LeaseRecord::decode(black_box(&lease_wire), 1)));
    group.bench_function("lease: decode, simd-json", |b| {
        let copy = || lease_wire.to_vec();
        b.iter_batched_ref(copy, |wire| simd_json::serde::from_slice::<LeaseRecord>(wire), BatchSize::SmallInput);
    });
    group.bench_function("lease: encode, serde_json", |b| b.iter(|| black_box(&lease).encode()));
    group.bench_function("lease: encode, simd-json", |b| b.iter(|| simd_json::serde::to_vec(black_box(&lease))));
    group.bench_function("budget, 100 writers: decode, serde_json", |b| {
        b.iter(|| BudgetRecord::decode(black_box(&spend_wire)));
    });
    group.bench_function("budget, 100 writers: decode, simd-json", |b| {
        let copy = || spend_wire.to_vec();
        b.iter_batched_ref(copy, |wire| simd_json::serde::from_slice::<BudgetRecord>(wire), BatchSize::SmallInput);
    });
    group.bench_function("budget, 100 writers: encode, serde_json", |b| b.iter(|| black_box(&spend).encode()));
    group.bench_function("budget, 100 writers: encode, simd-json", |b| {
        b.iter(|| simd_json::serde::to_vec(black_box(&spend)))
    });
    group.finish();
}

fn indexes(c: &mut Criterion) {
    let mut group = c.benchmark_group("index");
    for keys in [100, 10_000, 100_000] {
        let reply = Bytes::from(index_reply(keys));
        group.throughput(Throughput::Elements(keys as u64));
        group.bench_function(format!("scanner/{keys}"), |b| b.iter(|| info::parse(black_box(&reply))));
        // simd-json only builds the tape here. Reading the subjects from it would cost extra.
        group.bench_function(format!("simd-json/{keys}"), |b| {
            b.iter_batched_ref(
                || reply.to_vec(),
                |reply| simd_json::to_tape(reply).map(|tape| tape.0.len()),
                BatchSize::LargeInput,
            );
        });
    }
    group.finish();
}

/// The largest JSON that a node reads as a tree.
fn documents(c: &mut Criterion) {
    let mut group = c.benchmark_group("documents");
    let roles = Value::from_iter((0..100_000).map(|seat| (format!("seat-{seat}"), json!({"template": "agent"}))));
    let answer =
        json!({"choices": [{"message": {"role": "assistant", "content": "One line of a long answer.\n".repeat(400)}}]});
    for (name, text) in [("company", json!({"roles": roles}).to_string()), ("answer", answer.to_string())] {
        let copy = || text.clone().into_bytes();
        group.bench_function(format!("{name}, serde_json"), |b| {
            b.iter_batched_ref(copy, |text| serde_json::from_slice::<Value>(text), BatchSize::PerIteration);
        });
        group.bench_function(format!("{name}, simd-json"), |b| {
            b.iter_batched_ref(copy, |text| simd_json::serde::from_slice::<Value>(text), BatchSize::PerIteration);
        });
    }
    group.finish();
}

criterion_group!(name = comparisons; config = brief::criterion(); targets = records, indexes, documents);
criterion_main!(comparisons);
