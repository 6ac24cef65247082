//! The records that format 2 adds.

use coordproto::record::budget::BudgetRecord;
use coordproto::record::position::NodeEviction;
use coordproto::record::secret::SealedValue;
use crewlet::control::document::Content;
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::seal::Keyring;
use nodeproto::record::brake::{AtWork, Brake, Ended};
use nodeproto::record::change::{Change, Journal, Kind};
use nodeproto::record::delivery::{DeadLetter, Delivery, Failures, Hook, Waiting};
use nodeproto::record::history::{Exchange, History};
use nodeproto::record::kept::{EarlierActivation, Keep, Trial, TrialRecord};
use serde_json::json;

use super::format_1::origin;
use super::sample::{AT, LATER, Sample, records};

pub(crate) async fn read(sample: &Sample, fleet: &FleetStore) {
    revisions(sample, fleet).await;
    inbox(sample, fleet).await;
    changes(sample, fleet).await;

    let exchanges = vec![Exchange { at: AT, asked: "Open?".into(), replied: "Yes.".into() }];
    let mut history = History::new("ada", None);
    history.token = 3;
    history.exchanges = exchanges;
    sample.check("histories", &["ada"], records(fleet.histories().list().await.unwrap()), vec![history]);

    let eviction = NodeEviction { node: "n9".into(), by: "ops".into(), reason: "lost".into(), at: AT };
    let found = records(fleet.positions().evictions.list().await.unwrap());
    sample.check("positions", &["evicted.n9"], found, vec![eviction]);

    // Format 2 keeps a marker after a deletion.
    sample.check("secrets", &["UNSET"], fleet.secrets().get("UNSET").await.unwrap(), None);
    sample.check("sandbox_runs", &["t2"], fleet.sandbox_runs().get("t2").await.unwrap(), None);

    // The company's record names the process that counted, and the last batch of the other process.
    let batches = BudgetRecord::decode(&sample.payload("budgets", "org")).unwrap().batches;
    let last: Vec<_> = batches.last.iter().map(|last| (last.number, last.over, last.before)).collect();
    assert_eq!((batches.writer, last), (5_301_622_872_407_697, vec![(100, 124, 406)]));
}

async fn revisions(sample: &Sample, fleet: &FleetStore) {
    // A node without keys wrote both documents: one as text, and one compressed.
    for (key, keep, words) in [("kept.proven", Keep::Proven, 1), ("kept.before.r2", Keep::Before("r2"), 1000)] {
        let kept = fleet.revisions().kept(keep).await.unwrap().unwrap();
        let content = Content::open(&Keyring::default(), &kept.body).unwrap();
        let was = EarlierActivation { revision: "r1".into(), epoch: 2, activated_at: AT, origin: origin() };
        let expected = (was, "no keys", json!({"name": "Acme ".repeat(words)}));
        sample.check("config", &[key], (kept.was, &*content.summary, content.document().unwrap()), expected);
    }
    let trial = |revision: &str, state| {
        Some(TrialRecord { revision: revision.into(), state, content: SealedValue::new("digest").unwrap() })
    };
    let running = async |revision| fleet.revisions().trial(revision).await.unwrap().map(|trial| trial.record);
    sample.check("config", &["trial.r2"], running("r2").await, trial("r2", Trial::Armed(600)));
    sample.check("config", &["trial.r1"], running("r1").await, None);
    sample.check("config", &["undone"], fleet.revisions().undone().await.unwrap(), trial("r0", Trial::Undone));
}

fn delivery(id: &str) -> Delivery {
    Delivery { id: id.into(), from: "operator:ops".into(), text: format!("text of {id}"), at: AT }
}

fn waiting(id: &str) -> Waiting {
    Waiting::new("ada", None, delivery(id))
}

async fn inbox(sample: &Sample, fleet: &FleetStore) {
    let inbox = fleet.inbox();
    let found = records(inbox.waiting("ada", 10).await.unwrap());
    sample.check("inbox", &["wait.ada.m2", "wait.ada.m1"], found, vec![waiting("m2"), waiting("m1")]);

    let dead = DeadLetter {
        seat: "ada".into(),
        delivery: delivery("m3"),
        error: "status 500".into(),
        given_up_at: LATER,
        turn: None,
        outcome: None,
        conversation: None,
    };
    sample.check("inbox", &["dead.ada.m3"], records(inbox.dead_letters().await.unwrap()), vec![dead]);

    let mut failed = Failures::none("ada");
    failed.begin("m2", 7);
    failed.begin("m2", 8);
    sample.check("inbox", &["failed.ada"], inbox.failures("ada").await.unwrap().record, failed);

    let (sender_id, signature) = (Some("d1".into()), Some("sha256=00".into()));
    let hook = Hook {
        integration: "shop".into(),
        id: "h1".into(),
        sender_id,
        signature,
        body: "order".into(),
        at: AT,
        ..Hook::default()
    };
    sample.check("inbox", &["hook.shop.h1"], records(inbox.hooks(0, 10).await.unwrap()), vec![hook]);
}

async fn changes(sample: &Sample, fleet: &FleetStore) {
    let kinds = [
        Kind::NodeJoined,
        Kind::NodeDrains,
        Kind::NodeLeft,
        Kind::NodeLost,
        Kind::ConfigActivated,
        Kind::PostureChanged,
        Kind::SeatsTaken,
        Kind::SeatsGivenUp,
        Kind::SeatPaused,
        Kind::SeatResumed,
        Kind::SeatBraked,
        Kind::SeatRetried,
    ];
    let changes = kinds.map(|kind| Change { at: AT, kind, names: vec!["ada".into()], more: 2, why: "a reason".into() });
    let journal = Journal { node: "n1".into(), changes: changes.into() };
    sample.check("changes", &["journal.n1"], records(fleet.changes().list().await.unwrap()), vec![journal]);

    let crashes = fleet.brakes().crashes().await.unwrap();
    let at_work = AtWork { process: "n1:1".into(), seats: ["ada".to_owned()].into(), at: AT };
    sample.check("changes", &["work.n1=3A1"], records(crashes.at_work), vec![at_work]);
    let brake = Brake { seat: "bob".into(), ended: vec![Ended { process: "n2:1".into(), at: AT }], until: Some(LATER) };
    sample.check("changes", &["brake.bob"], records(crashes.brakes), vec![brake]);
}

/// New deliveries queue behind the stored ones.
pub(crate) async fn continue_work(fleet: &FleetStore) {
    let inbox = fleet.inbox();
    assert!(inbox.send("ada", None, &delivery("m1")).await.unwrap().is_none(), "a repeated id is a duplicate");
    assert!(inbox.replay("ada", "m3").await.unwrap());
    assert!(inbox.send("ada", None, &delivery("m0")).await.unwrap().is_some());
    assert_eq!(records(inbox.waiting("ada", 10).await.unwrap()), ["m2", "m1", "m3", "m0"].map(waiting));
}
