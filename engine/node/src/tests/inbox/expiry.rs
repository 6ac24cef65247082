//! The retention of dead letters.

use nodeproto::record::journal::{Entry, Turn};
use nodeproto::record::outcome::{CallResult, End};

use super::*;

const DAY: Duration = Duration::from_secs(24 * 3600);

impl Fleet {
    /// Makes a dead letter whose turn has a journal.
    async fn bury(&self, id: &str) -> Turn {
        self.send(&[id]).await;
        let (turn, mut outcome) = (Turn::new(self.env.random(), vec![id.to_owned()]), self.dead_outcome());
        outcome.set_error("it broke");
        let entry = Entry::Called { result: CallResult::Ok, text: "done".to_owned() };
        {
            let row = self.fleet_store.inbox().delivery("ada", id).await.unwrap().unwrap();
            self.fleet_store.inbox().add_entry("ada", &turn.id, 0, &entry).await.unwrap();
            self.fleet_store.inbox().give_up(&row, &outcome, Some(&turn)).await.unwrap();
        };
        turn
    }

    fn dead_outcome(&self) -> Outcome {
        Outcome::new(End::DeadLetter, self.env.wall())
    }

    async fn expire_after(&self, days: u32) -> Result<(), Error> {
        // A sleep would run every timer of the store on the way.
        tokio::time::advance(days * DAY).await;
        crate::duties::expiry::run(&self.env, &self.fleet_store).await
    }

    async fn entries(&self, turn: &Turn) -> usize {
        self.fleet_store.inbox().entries("ada", &turn.id).await.unwrap().len()
    }
}

/// A dead letter of a year ago, as an upgrade finds it, and a later one.
#[tokio::test(start_paused = true)]
async fn dead_letter_expires_after_30_days_and_leaves_an_outcome() {
    let fleet = Fleet::new().await;
    let turn = fleet.bury("old").await;
    fleet.expire_after(365).await.unwrap();
    fleet.expire_after(29).await.unwrap();
    fleet.bury("new").await;
    assert_eq!((fleet.dead_letters().await.len(), fleet.entries(&turn).await), (2, 1));
    fleet.expire_after(2).await.unwrap();
    assert_eq!((fleet.dead_letters().await, fleet.entries(&turn).await), (vec!["new: it broke".to_owned()], 0));
    let Ok(Found::Ended(outcome)) = find(&fleet.fleet_store, "ada", "old").await else { panic!("it has no outcome") };
    let why = "it expired after 30 days as a dead letter: it broke";
    assert_eq!((outcome.end, outcome.error.as_deref()), (End::Dropped, Some(why)));
}

#[tokio::test(start_paused = true)]
async fn expiry_spares_an_id_that_waits_again_and_deletes_nothing_without_its_outcome() {
    let fleet = Fleet::new().await;
    fleet.bury("again").await;
    fleet.bury("other").await;
    fleet.expire_after(0).await.unwrap();
    fleet.send(&["again"]).await;
    fleet.store.choose(|call| match (call.bucket, call.verb) {
        ("t_ledger", BucketVerb::Put) => Fault::DropRequest,
        _ => Fault::None,
    });
    assert!(matches!(fleet.expire_after(31).await, Err(Error::Unknown(_))));
    assert_eq!(fleet.dead_letters().await.len(), 2);
    fleet.store.choose(|_| Fault::None);
    fleet.expire_after(0).await.unwrap();
    assert_eq!(fleet.dead_letters().await, ["again: it broke"]);
    assert_eq!(find(&fleet.fleet_store, "ada", "again").await, Ok(Found::Waiting(delivery("again"))));
}

#[tokio::test(start_paused = true)]
async fn maintenance_expires_dead_letters_once_a_day() {
    let (fleet, dir) = (Fleet::new().await, tempfile::tempdir().unwrap());
    let control = control(&fleet, "n1", dir.path(), &fleet.runtime).await;
    fleet.bury("old").await;
    let mut due = fleet.env.now();
    maintenance::expire_if_due(&Parts::of(&control).0, &mut due).await;
    assert!(due > fleet.env.now() + DAY / 2);
    tokio::time::advance(31 * DAY).await;
    maintenance::expire_if_due(&Parts::of(&control).0, &mut (fleet.env.now() + DAY)).await;
    assert_eq!(fleet.dead_letters().await.len(), 1);
    maintenance::expire_if_due(&Parts::of(&control).0, &mut due).await;
    assert_eq!(fleet.dead_letters().await, [""; 0]);
}
