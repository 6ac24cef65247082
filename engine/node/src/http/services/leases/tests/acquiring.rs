//! An acquire in two writes, beside rivals and faults.

use coordproto::slot::DUTY_TTL_MAX;

use super::*;

#[tokio::test(start_paused = true)]
async fn concurrent_acquires_have_one_winner_and_skip_no_token() {
    for seed in 0..20 {
        let f = Fleet::with(seed, FaultRates::default()).await;
        let env = f.env.clone();
        f.store.choose(move |_| Fault::Delay(TRIP + env.jitter(3 * TRIP)));
        for token in 1..=3 {
            let secret = |client: usize| format!("the secret of {client} for {token}");
            let client = async |client| {
                f.env.sleep(f.env.jitter(10 * TRIP)).await;
                f.acquire(client % 2, &secret(client)).await
            };
            let mut answers = join_all((0..32).map(client)).await;
            let winner = answers.iter().position(Result::is_ok).unwrap();
            assert_eq!((answers.remove(winner), answers), (Ok(token), vec![Err(Some(token)); 31]), "seed {seed}");
            assert_eq!(f.release(0, token, &secret(winner)).await, Ok(token));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn commit_that_lands_after_all_records_have_expired_shows_no_old_token() {
    let f = Fleet::new().await;
    let mut late = Some(Fault::Late(2 * DUTY_TTL_MAX));
    let has_owner = |call: &Call<'_>| String::from_utf8_lossy(call.value.unwrap_or_default()).contains("job:");
    f.store.choose(move |call| late.take_if(|_| has_owner(call)).unwrap_or(Fault::None));
    let lands = f.env.now() + 2 * DUTY_TTL_MAX;
    assert_eq!(landing(f.wait(0, ANN, Duration::ZERO).await), Landing::InFlight);
    assert_eq!((f.acquire(1, BOB).await, f.release(1, 2, BOB).await), (Ok(2), Ok(2)));
    f.env.sleep_until(lands + TTL * 3 / 4).await;
    assert_eq!(f.acquire(1, ANN).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn bump_without_a_commit_delays_the_next_acquire_briefly_and_a_refusal_needs_no_counter() {
    let f = Fleet::new().await;
    let is_bump = |call: &Call<'_>| call.bucket.ends_with("epochs") && call.verb == Verb::Put;
    f.store.choose(move |call| if is_bump(call) { Fault::DropReply } else { Fault::None });
    f.wait(0, ANN, Duration::ZERO).await.unwrap_err();
    f.store.choose(|_| Fault::None);
    let began = f.env.now();
    assert_eq!(f.acquire(1, BOB).await, Ok(2));
    f.store.choose(|call| if call.bucket.ends_with("epochs") { Fault::Delay(TTL) } else { Fault::None });
    assert_eq!(f.acquire(0, ANN).await, Err(Some(2)));
    assert!(f.env.now().since(began) < SECOND);
}
