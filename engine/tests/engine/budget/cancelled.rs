//! Calls whose future is dropped at any await, or whose answer is unknown.

use std::pin::pin;
use std::task::Poll;

use futures_util::future::poll_immediate;

use super::*;

const REQUEST_TIME: Duration = Duration::from_millis(3);

/// Polls a call `polls` times, a millisecond apart, and drops it a millisecond later. So an answer can lie unread in its channel.
async fn drop_after<T>(env: &Env, polls: u32, call: impl Future<Output = T>) -> Poll<T> {
    let mut call = pin!(call);
    for _ in 0..polls {
        if let Some(answer) = poll_immediate(&mut call).await {
            return Poll::Ready(answer);
        }
        env.sleep(Duration::from_millis(1)).await;
    }
    Poll::Pending
}

/// Tries `drop_call` with ever more polls, until it says that the call has returned. Each dropped one must leave `spent` tokens.
async fn at_every_await(spent: u64, drop_call: impl AsyncFn(&SharedAccount, u32) -> bool) {
    for polls in 1..200 {
        let shared = SharedAccount::new().await;
        shared.link.choose(|_| Fault::Delay(REQUEST_TIME));
        if drop_call(&shared, polls).await {
            return assert!(polls > 2, "no call was dropped");
        }
        shared.env.sleep(SECOND).await;
        assert_eq!(shared.used().await, (spent, 0), "dropped after {polls} polls");
    }
    panic!("the call never returns");
}

#[tokio::test(start_paused = true)]
async fn dropped_reserve_costs_nothing() {
    at_every_await(0, async |shared, polls| drop_after(&shared.env, polls, shared.own.reserve(800)).await.is_ready())
        .await;
}

#[tokio::test(start_paused = true)]
async fn dropped_charge_counts_also_behind_another_and_behind_the_check_of_the_zone() {
    for id in [None, Some("call")] {
        at_every_await(8, async |shared, polls| {
            shared.env.set_forward(SECOND * DAY_SECONDS);
            let charge = async {
                match id {
                    Some(id) => shared.own.charge_with_id(id, 7).await,
                    None => shared.own.charge(7).await,
                }
            };
            let (first, second) = tokio::join!(shared.own.charge(1), drop_after(&shared.env, polls, charge));
            first.unwrap().unwrap();
            second.is_ready()
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_settlement_counts_the_real_cost() {
    for id in [None, Some("call")] {
        at_every_await(150, async |shared, polls| {
            let reserved = match id {
                Some(id) => shared.own.reserve_with_id(id, 800).await,
                None => shared.own.reserve(800).await,
            };
            drop_after(&shared.env, polls, reserved.unwrap().unwrap().settle(150)).await.is_ready()
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_reserve_costs_nothing() {
    for (key, fault) in outages(&["org", "ada"]) {
        let shared = SharedAccount::new().await;
        shared.break_link_at(key, fault);
        assert!(matches!(shared.own.reserve(800).await, Err(Error::Unknown(_))), "{key} {fault:?}");
        shared.repair_link().await;
        assert_eq!(shared.used().await, (0, 0), "{key} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_settlement_is_completed_after_the_outage() {
    for (key, fault) in outages(&["org", "ada"]) {
        let shared = SharedAccount::new().await;
        let reserved = shared.own.reserve(800).await.unwrap().unwrap();
        shared.break_link_at(key, fault);
        assert!(matches!(reserved.settle(150).await, Err(Error::Unknown(_))), "{key} {fault:?}");
        shared.repair_link().await;
        assert_eq!(shared.used().await, (150, 0), "{key} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_charge_reaches_its_account_and_its_repeats_do_not_pile_up() {
    for (key, fault) in outages(&["org", "ada"]) {
        let shared = SharedAccount::new().await;
        shared.break_link_at(key, fault);
        for _ in 0..10 {
            assert!(matches!(shared.own.charge(7).await, Err(Error::Unknown(_))), "{key} {fault:?}");
        }
        shared.repair_link().await;
        let (spent, _) = shared.used().await;
        // One write of each record can be under way when the outage begins.
        assert!([7, 14].contains(&spent), "{key} {fault:?}: {spent}");
    }
}
