//! An acquire in one write, beside rivals and faults.

use coordproto::slot::DUTY_TTL_MAX;

use super::*;

#[tokio::test(start_paused = true)]
async fn concurrent_acquires_have_one_winner_whose_token_all_others_see() {
    for seed in 0..20 {
        let f = Fleet::with(seed, FaultRates::default()).await;
        let env = f.env.clone();
        f.store.choose(move |_| Fault::Delay(TRIP + env.jitter(3 * TRIP)));
        let mut token = 0;
        for round in 0..3 {
            let secret = |client: usize| format!("the secret of {client} in {round}");
            let client = async |client| {
                f.env.sleep(f.env.jitter(10 * TRIP)).await;
                f.acquire(client % 2, &secret(client)).await
            };
            let mut answers = join_all((0..32).map(client)).await;
            let winner = answers.iter().position(Result::is_ok).unwrap();
            token = above(token, answers.remove(winner));
            assert_eq!(answers, [Err(Some(token)); 31], "seed {seed}");
            assert_eq!(f.release(0, token, &secret(winner)).await, Ok(token));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn claim_that_lands_after_all_records_have_expired_shows_no_old_token() {
    let f = Fleet::new().await;
    let mut late = Some(Fault::Late(2 * DUTY_TTL_MAX));
    let has_owner = |call: &BucketCall<'_>| String::from_utf8_lossy(call.value.unwrap_or_default()).contains("job:");
    f.store.choose(move |call| late.take_if(|_| has_owner(call)).unwrap_or(Fault::None));
    let lands = f.env.now() + 2 * DUTY_TTL_MAX;
    assert_eq!(landing(f.wait(0, ANN, Duration::ZERO).await), Landing::InFlight);
    let token = f.acquire(1, BOB).await.unwrap();
    assert_eq!(f.release(1, token, BOB).await, Ok(token));
    f.env.sleep_until(lands + TTL * 3 / 4).await;
    above(token, f.acquire(1, ANN).await);
}

#[tokio::test(start_paused = true)]
async fn acquire_of_a_new_or_a_released_lock_is_one_write_and_no_read() {
    let f = Fleet::new().await;
    let mut token = 0;
    for secret in [ANN, BOB] {
        f.env.sleep(TTL).await;
        let requests = f.record_requests();
        token = above(token, f.acquire(0, secret).await);
        assert_eq!(*requests.lock(), [BucketVerb::Put]);
        assert_eq!(f.release(0, token, secret).await, Ok(token));
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_needs_no_answer_from_epochs() {
    let f = Fleet::new().await;
    let token = f.acquire(1, BOB).await.unwrap();
    f.env.sleep(2 * SECOND).await;
    f.store.choose(|call| if call.bucket.ends_with("epochs") { Fault::Delay(TTL) } else { Fault::None });
    let began = f.env.now();
    assert_eq!(f.acquire(0, ANN).await, Err(Some(token)));
    assert!(f.env.now().since(began) < TRIP);
}
