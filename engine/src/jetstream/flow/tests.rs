//! The lanes and the pressure, on a clock that runs only while they wait.

use futures_util::FutureExt;
use futures_util::future::{join, join_all};

use super::pressure::{LEVEL_LIFETIME, SLOW_AFTER};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// The permits that a lane grants without a wait.
fn fill<'a>(
    flow: &'a FlowControl,
    stream: &str,
    kind: RequestKind,
    priority: Priority,
    bytes: usize,
) -> Vec<FlowPermit<'a>> {
    let next = |_| priority.run(flow.permit(stream, kind, bytes, flow.env.now() + SECOND)).now_or_never();
    (0..5_000).map_while(next).map(Result::unwrap).collect()
}

fn limits(flow: &FlowControl) -> [usize; 4] {
    PRIORITIES.map(|priority| fill(flow, "other", RequestKind::Publish, priority, 0).len())
}

/// Sends one burst of writes a second, each of which ends after `took`.
async fn load(flow: &FlowControl, seconds: u32, took: Duration, end: fn(&FlowPermit<'_>)) {
    for _ in 0..seconds {
        let permits = fill(flow, "a", RequestKind::Publish, Priority::Work, 0);
        flow.env.sleep(took).await;
        permits.iter().for_each(end);
        flow.env.sleep(SECOND.saturating_sub(took)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_go_by_priority() {
    let flow = FlowControl::new(Env::seeded(1));
    let order = Mutex::new(Vec::new());
    let mut full = fill(&flow, "a", RequestKind::LeaderRead, Priority::Work, 0);
    assert_eq!((full.len(), fill(&flow, "b", RequestKind::LeaderRead, Priority::Listing, 0).len()), (64, 64));
    let requests = PRIORITIES.into_iter().rev().map(async |priority| {
        let _permit =
            priority.run(flow.permit("a", RequestKind::LeaderRead, 0, flow.env.now() + SECOND)).await.unwrap();
        order.lock().push(priority);
    });
    join(join_all(requests), async { drop(full.pop()) }).await;
    assert_eq!(*order.lock(), PRIORITIES);
}

#[tokio::test]
async fn listing_within_a_turn_has_the_priority_of_the_turn() {
    let nested =
        |outer: Priority, inner: Priority| outer.run(async move { inner.run(async { Priority::current() }).await });
    assert_eq!(nested(Priority::Work, Priority::Listing).await, Priority::Work);
    assert_eq!(nested(Priority::Work, Priority::Renewal).await, Priority::Renewal);
}

#[tokio::test(start_paused = true)]
async fn bytes_of_requests_and_expected_replies_are_limited() {
    let flow = FlowControl::new(Env::seeded(1));
    let granted = |kind, bytes| fill(&flow, "a", kind, Priority::Work, bytes);
    assert_eq!([1 << 20, 99 << 20].map(|bytes| granted(RequestKind::Publish, bytes).len()), [16, 1]);
    granted(RequestKind::Direct, 0).iter_mut().for_each(|permit| permit.received(4 << 20));
    assert_eq!([RequestKind::Direct, RequestKind::Info].map(|kind| granted(kind, 0).len()), [4, 64]);
}

#[tokio::test(start_paused = true)]
async fn request_that_stops_waiting_leaves_nothing_behind() {
    let flow = FlowControl::new(Env::seeded(1));
    let full = fill(&flow, "other", RequestKind::Publish, Priority::Work, 9);
    let permit = || flow.permit("other", RequestKind::Publish, 9, flow.env.now() + SECOND);
    assert_eq!(permit().await.err(), Some(Cause::Timeout));
    let mut admitted = Box::pin(permit());
    assert!(admitted.as_mut().now_or_never().is_none());
    drop(full);
    drop(admitted);
    assert_eq!((limits(&flow), flow.stream("other").publishes.lock().bytes), ([1024; 4], 0));
}

#[tokio::test(start_paused = true)]
async fn slow_replies_lower_all_limits_but_that_of_renewals_until_they_end() {
    let flow = FlowControl::new(Env::seeded(1));
    load(&flow, 2, SLOW_AFTER, |permit| permit.answered()).await;
    assert_eq!((limits(&flow), flow.is_overloaded()), ([1024, 512, 256, 128], false));
    load(&flow, 9, SLOW_AFTER, |permit| permit.answered()).await;
    assert_eq!((limits(&flow), flow.is_overloaded(), flow.patience(SECOND)), ([1024, 64, 16, 1], true, SECOND * 16));
    load(&flow, 6, SLOW_AFTER / 2, |permit| permit.answered()).await;
    assert_eq!((limits(&flow), flow.is_overloaded(), flow.patience(SECOND)), ([1024; 4], false, SECOND));
}

#[tokio::test(start_paused = true)]
async fn timeouts_lower_the_limits_and_are_no_overload() {
    let flow = FlowControl::new(Env::seeded(1));
    load(&flow, 15, SECOND, |permit| permit.timed_out()).await;
    assert_eq!((limits(&flow), flow.is_overloaded()), ([1024, 64, 16, 1], false));
    assert_eq!(flow.patience(SECOND), SECOND, "resends find a new leader as soon as before");
    flow.env.sleep(LEVEL_LIFETIME).await;
    assert_eq!(limits(&flow), [1024; 4]);
}

#[tokio::test(start_paused = true)]
async fn each_priority_keeps_one_request_beside_a_queue_of_work() {
    let flow = FlowControl::new(Env::seeded(1));
    load(&flow, 9, SLOW_AFTER, |permit| permit.answered()).await;
    let work = fill(&flow, "a", RequestKind::Index, Priority::Work, 0);
    let mut waiting = Box::pin(flow.permit("a", RequestKind::Index, 0, flow.env.now() + SECOND));
    assert!(work.len() == 4 && waiting.as_mut().now_or_never().is_none());
    assert_eq!(PRIORITIES.map(|priority| fill(&flow, "a", RequestKind::Index, priority, 0).len()), [60, 0, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn indexes_that_time_out_beside_fast_writes_are_an_overload_only_in_the_same_bucket() {
    for (bucket, expected) in [("a", (true, 64, SECOND * 16)), ("without-leader", (false, 1024, SECOND))] {
        let flow = FlowControl::new(Env::seeded(1));
        for _ in 0..6 {
            let indexes = fill(&flow, bucket, RequestKind::Index, Priority::Work, 0);
            load(&flow, 1, SLOW_AFTER / 10, |permit| permit.answered()).await;
            indexes.iter().for_each(FlowPermit::timed_out);
        }
        assert_eq!((flow.is_overloaded(), limits(&flow)[1], flow.patience(SECOND)), expected, "{bucket}");
        for _ in 0..6 {
            fill(&flow, bucket, RequestKind::Index, Priority::Work, 0).iter().for_each(FlowPermit::answered);
            flow.env.sleep(SECOND).await;
        }
        assert_eq!((flow.is_overloaded(), limits(&flow)), (false, [1024; 4]), "{bucket}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_slow_bucket_among_fast_ones_is_an_overload_unless_only_bursts_are_slow() {
    for (priority, is_overloaded) in [(Priority::Work, true), (Priority::Renewal, false)] {
        let flow = FlowControl::new(Env::seeded(1));
        for _ in 0..4 {
            let slow = fill(&flow, "slow", RequestKind::Purge, priority, 0);
            load(&flow, 1, SLOW_AFTER / 10, |permit| permit.answered()).await;
            slow.iter().for_each(FlowPermit::answered);
        }
        assert_eq!((flow.is_overloaded(), flow.level()), (is_overloaded, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn long_write_that_times_out_is_a_stall_only_without_a_stored_one() {
    for answered in [0, 1] {
        let flow = FlowControl::new(Env::seeded(1));
        let writes = fill(&flow, "a", RequestKind::Publish, Priority::Renewal, 0);
        flow.env.sleep(STALLED_AFTER).await;
        if answered > 0 {
            flow.note_put("a", &PublishVerdict::Stored { revision: 1, duplicate: false }, flow.env.now());
        }
        let stalled = flow.stalled.notified();
        writes[answered].failed(&Cause::Timeout);
        assert_eq!(stalled.now_or_never().is_some(), answered == 0);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_repeats_are_a_stall_only_after_a_write_without_a_reply() {
    let cases = [
        (true, WriteRefusal::Doubtful, true),
        (false, WriteRefusal::Doubtful, false),
        (true, WriteRefusal::Newer(2), false),
    ];
    for (times_out, refusal, is_stall) in cases {
        let flow = FlowControl::new(Env::seeded(1));
        let stalled = flow.stalled.notified();
        let writes = fill(&flow, "a", RequestKind::Publish, Priority::Renewal, 0);
        if times_out {
            writes[0].failed(&Cause::Timeout);
        }
        for repeat in &writes[1..=10] {
            flow.env.sleep(STALLED_AFTER / 10).await;
            repeat.answered();
            flow.note_put("a", &PublishVerdict::Refused(refusal), flow.env.now());
        }
        assert_eq!(stalled.now_or_never().is_some(), is_stall, "{refusal:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn retries_without_a_reply_are_a_stall_before_they_time_out() {
    // The first write fails after seven seconds.
    for (retry_seconds, is_stall) in [(&[8, 9, 10][..], true), (&[8, 9], false), (&[11, 11], false)] {
        let flow = FlowControl::new(Env::seeded(1));
        let stalled = flow.stalled.notified();
        let began = flow.env.now();
        let write = async || flow.permit("a", RequestKind::Publish, 0, began + STALLED_AFTER * 2).await.unwrap();
        let first = write().await;
        flow.env.sleep(Duration::from_secs(7)).await;
        first.failed(&Cause::Timeout);
        for second in retry_seconds {
            flow.env.sleep_until(began + Duration::from_secs(*second)).await;
            write().await;
        }
        assert_eq!(stalled.now_or_never().is_some(), is_stall, "{retry_seconds:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lane_that_is_full_of_other_requests_admits_renewals() {
    let flow = FlowControl::new(Env::seeded(1));
    for (stream, bytes) in [("many", 0), ("large", 1 << 20)] {
        let _of_a_blocked_program = fill(&flow, stream, RequestKind::Publish, Priority::Work, bytes);
        assert_eq!(fill(&flow, stream, RequestKind::Publish, Priority::Renewal, 1).len(), 128, "{stream}");
    }
}

#[tokio::test(start_paused = true)]
async fn rare_requests_that_fail_are_a_stall_only_without_any_reply_in_between() {
    for (kind, has_reply) in
        [RequestKind::Publish, RequestKind::LeaderRead].into_iter().flat_map(|kind| [(kind, true), (kind, false)])
    {
        let flow = FlowControl::new(Env::seeded(1));
        let stalled = flow.stalled.notified();
        for _ in 0..2 {
            fill(&flow, "a", kind, Priority::Work, 0)[0].failed(&Cause::NoResponders);
            flow.env.sleep(STALLED_AFTER).await;
            if has_reply {
                fill(&flow, "other", RequestKind::Info, Priority::Work, 0)[0].answered();
            }
            flow.env.sleep(STALLED_AFTER).await;
        }
        assert_eq!(stalled.now_or_never().is_some(), !has_reply, "{kind:?}");
    }
}
