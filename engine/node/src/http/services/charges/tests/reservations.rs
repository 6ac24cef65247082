//! Reservations with an id.

use std::sync::atomic::{AtomicUsize, Ordering};

use engine::slots::budgets::Shortage;

use super::*;

impl Fleet {
    async fn reserving() -> Fleet {
        let fleet = Fleet::new().await;
        assert_eq!(fleet.reserve(0, "r1", 1).await, Err(BudgetError::ReservationsOff));
        let company = json!({"name": "acme", "budget": {"month": 100, "reserve": true}, "roles": {"ada": {}}});
        fleet.runtime.publish(testing::applied(2, &company));
        fleet
    }

    async fn reserve(&self, node: usize, id: &str, tokens: u64) -> Result<Result<TokenHold, Shortage>, BudgetError> {
        Ok(self.nodes[node].reserve(id, Some("ada"), tokens, None).await?.map_err(|no_room| no_room.shortage))
    }

    /// What is spent and reserved, which the company and the seat agree on.
    async fn meter(&self) -> (u64, u64) {
        let Spent { company, seat, .. } = self.nodes[1].spent(Some("ada")).await.unwrap();
        let [company, seat] = [company, seat.unwrap()].map(|it| (it[2].spent, it[2].reserved.map_or(0, u64::from)));
        assert_eq!(company, seat);
        company
    }
}

#[tokio::test(start_paused = true)]
async fn repeats_hold_and_count_once_also_when_the_first_takes_the_room() {
    for tokens in [10, 100] {
        let f = Fleet::reserving().await;
        let hold = f.reserve(0, "r1", tokens).await.unwrap().unwrap();
        assert!(join_all((0..6).map(|at| f.reserve(at % 2, "r1", tokens))).await.iter().all(|it| *it == Ok(Ok(hold))));
        assert_eq!((f.reserve(1, "r1", 9).await, f.meter().await), (Err(BudgetError::IdReused), (0, tokens)));
        assert!(join_all((0..6).map(|at| f.nodes[at % 2].settle("r1", 7))).await.iter().all(|it| *it == Ok(hold)));
        assert_eq!(f.nodes[1].settle("r1", 8).await, Err(BudgetError::IdReused));
        assert_eq!((f.reserve(1, "r1", tokens).await, f.meter().await), (Ok(Ok(hold)), (7, 0)), "a late repeat");
    }
}

#[tokio::test(start_paused = true)]
async fn refusal_leaves_the_id_free_and_a_silent_holder_has_spent_everything() {
    let f = Fleet::reserving().await;
    f.reserve(0, "r1", 60).await.unwrap().unwrap();
    assert_eq!(f.reserve(1, "r2", 41).await, Ok(Err(Shortage::Reserved)));
    assert_eq!(f.reserve(1, "r2", 101).await, Ok(Err(Shortage::NeverFits)));
    assert_eq!(f.nodes[1].settle("r2", 1).await, Err(BudgetError::NoSuchReservation));
    f.env.set_forward(331 * SECOND);
    assert_eq!((f.meter().await, f.reserve(1, "r2", 41).await), ((60, 0), Ok(Err(Shortage::Spent))));
    f.reserve(1, "r2", 40).await.unwrap().unwrap();
    f.nodes[1].settle("r1", 5).await.unwrap();
    assert_eq!(f.meter().await, (60, 40));
}

#[tokio::test(start_paused = true)]
async fn outage_at_any_write_leaves_the_counts_exact() {
    for (about, fault) in
        ["org", "ada", "charge"].into_iter().flat_map(|it| [(it, Fault::DropRequest), (it, Fault::DropReply)])
    {
        let f = Fleet::reserving().await;
        assert_eq!(refuser(f.repeat(0).await), None);
        let fail = || f.store.choose(move |call| if call.about.contains(about) { fault } else { Fault::None });
        let heal = async || {
            f.env.sleep(15 * SECOND).await;
            f.befall([]);
            f.env.sleep(40 * SECOND).await;
        };
        fail();
        assert!(matches!(f.reserve(0, "r1", 60).await, Err(BudgetError::InDoubt(_))), "{about} {fault:?}");
        heal().await;
        f.reserve(1, "r1", 60).await.unwrap().unwrap();
        assert_eq!(f.meter().await, (7, 60), "{about} {fault:?}");
        fail();
        f.nodes[1].settle("r1", 5).await.unwrap_err();
        heal().await;
        f.nodes[0].settle("r1", 5).await.unwrap();
        assert_eq!(f.meter().await, (12, 0), "{about} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn reserved_call_takes_at_most_twice_the_requests_of_a_charged_one() {
    let (f, requests) = (Fleet::reserving().await, Arc::new(AtomicUsize::new(0)));
    assert_eq!(refuser(f.repeat(0).await), None);
    let counted = requests.clone();
    f.store.choose(move |_| {
        counted.fetch_add(1, Ordering::Relaxed);
        Fault::None
    });
    f.nodes[0].charge(Some("ada".into()), 1, Some("c2".into())).await.unwrap();
    let charged = requests.swap(0, Ordering::Relaxed);
    f.reserve(0, "r1", 9).await.unwrap().unwrap();
    f.nodes[0].settle("r1", 1).await.unwrap();
    assert!((charged..=2 * charged).contains(&requests.load(Ordering::Relaxed)), "{requests:?} against {charged}");
}

#[tokio::test(start_paused = true)]
async fn refusal_by_the_company_needs_no_record_of_a_seat_without_a_ceiling() {
    let f = Fleet::reserving().await;
    f.reserve(0, "r1", 60).await.unwrap().unwrap();
    f.store.choose(|call| if call.about.contains("ada") { Fault::DropRequest } else { Fault::None });
    assert_eq!(f.reserve(0, "r2", 41).await, Ok(Err(Shortage::Reserved)));
}
