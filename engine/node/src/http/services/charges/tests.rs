//! Charges of clients through two nodes, over a store in memory with faults.

mod reservations;

use engine::store::faulty::{BucketVerb, Fault};
use futures_util::future::join_all;
use serde_json::json;

use super::*;
use crate::testing::{self};

const SECOND: Duration = Duration::from_secs(1);

type Fleet = testing::Fleet<Chargers>;

struct Chargers {
    nodes: [Charges; 2],
}

impl Fleet {
    /// The company may spend 100 tokens a month, and its seat `ada` 50.
    async fn new() -> Fleet {
        let fleet = testing::fleet(1);
        let roles = json!({"ada": {"budget": {"month": 50}}});
        let company = json!({"name": "acme", "time_zone": "Asia/Kolkata", "budget": {"month": 100}, "roles": roles});
        fleet.runtime.publish(testing::applied(1, &company));
        let node = async |node: &str| Charges::new(fleet.env.clone(), fleet.join(node).await, fleet.runtime.clone());
        let nodes = [node("n1").await, node("n2").await];
        fleet.with_part(Chargers { nodes })
    }

    /// Charges `ada` 7 tokens under one id.
    async fn repeat(&self, node: usize) -> Charged {
        self.nodes[node].charge(Some("ada".into()), 7, Some("c1".into())).await
    }

    /// The month's tokens of the company and of `ada`.
    async fn spent(&self) -> (u64, u64) {
        let spent = self.nodes[1].spent(Some("ada")).await.unwrap();
        (spent.company[2].spent, spent.seat.unwrap()[2].spent)
    }

    /// Gives the next writes of the charge's record these faults.
    fn befall(&self, faults: impl IntoIterator<Item = Fault>) {
        let mut faults = Vec::from_iter(faults).into_iter();
        self.store.choose(move |call| match (call.verb, call.about) {
            (BucketVerb::Put, "charge.c1") => faults.next().unwrap_or(Fault::None),
            _ => Fault::None,
        });
    }

    /// Gives every call of these kinds on a counter this fault.
    fn on_counters(&self, verbs: &'static [BucketVerb], about: &'static str, fault: Fault) {
        self.store.choose(move |call| {
            let is_hit = verbs.contains(&call.verb) && call.bucket.ends_with("budgets") && call.about.contains(about);
            if is_hit { fault } else { Fault::None }
        });
    }
}

fn refuser(charged: Charged) -> Option<(Option<String>, String)> {
    charged.unwrap().refused_by.map(|full| (full.seat, full.period))
}

#[tokio::test(start_paused = true)]
async fn refused_charge_is_counted_and_names_its_window() {
    let f = Fleet::new().await;
    let charge = |seat: Option<&str>, tokens| f.nodes[0].charge(seat.map(str::to_owned), tokens, None);
    assert_eq!(refuser(charge(Some("ada"), 50).await), None);
    assert_eq!(refuser(charge(Some("ada"), 1).await), Some((Some("ada".into()), "month".into())));
    assert_eq!(refuser(charge(None, 49).await), None);
    assert_eq!(refuser(charge(None, 1).await), Some((None, "month".into())));
    assert_eq!(charge(Some("bob"), 1).await, Err(BudgetError::NoSuchSeat("bob".into())));
    assert_eq!(f.spent().await, (101, 51));
    let company = f.nodes[1].spent(None).await.unwrap().company;
    assert_eq!((company[2].ceiling.unwrap().get(), company[0].ceiling), (100, None));
    assert!(company[0].ends_at.to_string().ends_with("T18:30:00Z"), "the day ends at the company's midnight");
    for tokens in [u64::MAX, reserve::TOKENS_MAX + 1] {
        assert!(matches!(charge(None, tokens).await, Err(BudgetError::BadArgument(_))));
    }
    assert!(refuser(charge(None, reserve::TOKENS_MAX).await).is_some());
    assert_eq!(f.spent().await.0, reserve::TOKENS_MAX + 101);
}

#[tokio::test(start_paused = true)]
async fn repeats_through_two_nodes_charge_once_and_get_the_first_reply() {
    let f = Fleet::new().await;
    f.on_counters(&[BucketVerb::Put], "", Fault::Delay(SECOND / 4));
    let replies = join_all((0..10).map(|at| f.repeat(at % 2))).await;
    assert!(replies[0].is_ok() && replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
    assert_eq!(refuser(f.nodes[0].charge(None, 1, None).await), None);
    assert_eq!(f.repeat(1).await, replies[0]);
    for (seat, tokens) in [(Some("ada".to_owned()), 8), (None, 7)] {
        assert_eq!(f.nodes[1].charge(seat, tokens, Some("c1".into())).await, Err(BudgetError::IdReused));
    }
    assert_eq!(f.spent().await, (8, 7));
}

#[tokio::test(start_paused = true)]
async fn id_is_remembered_for_seven_days_also_of_a_refusal() {
    let f = Fleet::new().await;
    let charge = || f.nodes[0].charge(None, 101, Some("c1".into()));
    let first = charge().await.unwrap();
    assert!(first.refused_by.is_some());
    tokio::time::advance(Duration::from_hours(7 * 24) - SECOND).await;
    assert_eq!(charge().await.unwrap(), first);
    f.env.sleep(2 * SECOND).await;
    assert_ne!(charge().await.unwrap(), first);
}

#[tokio::test(start_paused = true)]
async fn charge_whose_record_stays_in_doubt_counts_nothing_and_frees_its_id() {
    for fault in [Fault::DropRequest, Fault::DropReply, Fault::Late(SECOND)] {
        let f = Fleet::new().await;
        f.store.choose(move |call| if call.about == "charge.c1" { fault } else { Fault::None });
        assert!(matches!(f.repeat(0).await, Err(BudgetError::InDoubt(_))), "{fault:?}");
        f.env.sleep(600 * SECOND).await;
        f.befall([]);
        f.env.sleep(30 * SECOND).await;
        assert_eq!(f.spent().await, (0, 0), "the record comes first");
        assert_eq!((refuser(f.repeat(1).await), refuser(f.repeat(0).await)), (None, None));
        assert_eq!(f.spent().await, (7, 7));
    }
}

#[tokio::test(start_paused = true)]
async fn charge_that_provably_wrote_nothing_is_made_by_its_repeat() {
    let f = Fleet::new().await;
    assert!(matches!(
        f.nodes[0].charge(Some("bob".into()), 1, Some("c1".into())).await,
        Err(BudgetError::NoSuchSeat(_))
    ));
    f.on_counters(&[BucketVerb::Put], "", Fault::TooLarge);
    assert!(matches!(f.repeat(0).await, Err(BudgetError::Unanswered(_))));
    f.befall([]);
    assert_eq!(refuser(f.repeat(1).await), None);
    assert_eq!(f.spent().await, (7, 7));
}

#[tokio::test(start_paused = true)]
async fn charge_in_doubt_is_settled_by_its_node_after_a_long_outage() {
    for (about, fault) in
        ["", "ada"].into_iter().flat_map(|about| [(about, Fault::DropRequest), (about, Fault::DropReply)])
    {
        let f = Fleet::new().await;
        // The next write then needs no read.
        assert_eq!(refuser(f.nodes[0].charge(Some("ada".into()), 1, None).await), None);
        f.on_counters(&[BucketVerb::Put, BucketVerb::Read], about, fault);
        for node in 0..2 {
            assert!(matches!(f.repeat(node).await, Err(BudgetError::InDoubt(_))), "{about}");
            f.env.sleep(300 * SECOND).await;
        }
        f.befall([]);
        assert_eq!((refuser(f.repeat(1).await), f.spent().await), (None, (8, 8)), "{about} {fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn repeat_is_in_doubt_until_the_result_is_stored() {
    let f = Fleet::new().await;
    f.store.choose(|call| match call.value {
        Some(value) if String::from_utf8_lossy(value).contains("counted") => Fault::DropRequest,
        _ => Fault::None,
    });
    let first = f.repeat(0).await.unwrap();
    assert!(matches!(f.repeat(1).await, Err(BudgetError::InDoubt(_))));
    f.befall([]);
    f.env.sleep(30 * SECOND).await;
    assert_eq!((f.repeat(1).await, f.spent().await), (Ok(first), (7, 7)));
}

#[tokio::test(start_paused = true)]
async fn charge_of_a_client_that_hangs_up_goes_on_to_its_result() {
    let f = Fleet::new().await;
    f.befall([Fault::Delay(SECOND)]);
    assert!(f.env.within(f.env.now() + SECOND / 2, f.repeat(0)).await.is_err());
    f.env.sleep(SECOND).await;
    assert_eq!(f.spent().await, (7, 7));
    assert_eq!((refuser(f.repeat(1).await), f.spent().await), (None, (7, 7)));
}
