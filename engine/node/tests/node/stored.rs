//! Data that released builds stored opens, whole. `tests/released/data/README.md` describes the samples.
//!
//! No result depends on today's date. A restored record starts its age again, and every call that judges a time gets the
//! sample's time as its argument.
#![cfg(target_os = "linux")]

mod format_1;
mod format_2;
mod format_3;
mod format_4;
mod format_5;
mod format_6;
mod migration;
mod node;
mod running;
mod sample;

use sample::Sample;

#[tokio::test]
async fn format_1_buckets_read_back_and_work_continues() {
    let sample = Sample::restore("format-1/buckets.jsonl").await;
    assert_eq!((sample.buckets(), sample.empty_buckets()), (21, vec![]));
    let fleet = Box::pin(format_1::read(&sample)).await;
    sample.assert_all_read();
    Box::pin(format_1::continue_work(&fleet)).await;
}

#[tokio::test]
async fn format_2_buckets_read_back_and_work_continues() {
    let sample = Sample::restore("format-2/buckets.jsonl").await;
    assert_eq!((sample.buckets(), sample.empty_buckets()), (24, vec![]));
    let fleet = Box::pin(format_1::read(&sample)).await;
    Box::pin(format_2::read(&sample, &fleet)).await;
    sample.assert_all_read();
    Box::pin(format_1::continue_work(&fleet)).await;
    Box::pin(format_2::continue_work(&fleet)).await;
}
