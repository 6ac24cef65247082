//! Reservations on one record with a ceiling of 100 tokens a day.

use proptest::prelude::*;

use super::*;
use crate::batch::BatchReply;
use crate::window::Zone;

const MINUTE: Duration = Duration::from_secs(60);

fn at(minute: i64) -> (Windows, Timestamp) {
    let now = "2027-03-10T00:00:00Z".parse::<Timestamp>().unwrap() + jiff::SignedDuration::from_mins(minute);
    (Windows::at(now, &Zone::parse("zone", "UTC").unwrap()).unwrap(), now)
}

fn take(tokens: u64, minute: i64) -> HoldChange {
    let (windows, now) = at(minute);
    HoldChange::take(
        TokenHold::new(tokens, MINUTE * 5, now).unwrap(),
        &windows,
        Ceilings::parse([("day", 100)]).unwrap(),
        now,
    )
}

fn settle(taken: &HoldChange, tokens: u64, minute: i64) -> HoldChange {
    HoldChange::settle(taken.hold, tokens, &at(minute).0, at(minute).1)
}

fn renew(taken: &HoldChange, minute: i64) -> HoldChange {
    HoldChange::renew(taken.hold, at(minute + 5).1, &at(minute).0, at(minute).1)
}

#[derive(Default)]
struct Stored(Option<BudgetRecord>, u64);

impl Stored {
    /// Sends the steps twice, as after a lost reply. Returns those that were refused.
    fn write(&mut self, steps: &[HoldChange]) -> Vec<usize> {
        let mut order = BudgetWrite::new(Vec::new(), steps.to_vec());
        self.1 += 1;
        (order.batch.sender, order.batch.number) = (1, self.1);
        let order = BudgetWrite::decode(&order.encode()).unwrap();
        let (record, first) =
            count(self.0.as_ref(), self.1, at(0).1, &[WriteToCount { write: &order, was_sent: true }]).unwrap();
        self.0 = Some(BudgetRecord::decode(&record.unwrap().encode()).unwrap());
        let (record, again) =
            count(self.0.as_ref(), self.1, at(0).1, &[WriteToCount { write: &order, was_sent: true }]).unwrap();
        assert!(record.is_none() && matches!(again[0].reply, BatchReply::Counted { .. }));
        assert_eq!(order.find(self.0.as_ref().unwrap(), self.1).unwrap().unwrap().refused, first[0].refused);
        BudgetWriteReply::decode(&again[0].encode()).unwrap().refused
    }

    /// The spend of the day and of the month, and what is reserved.
    fn meter(&self, minute: i64) -> [u64; 3] {
        let usage = used(self.0.as_ref(), &at(minute).0, at(minute).1).unwrap();
        [usage.day.spent, usage.month.spent, usage.day.reserved]
    }
}

#[test]
fn refused_hold_costs_nothing_and_a_settled_one_frees_its_rest() {
    let mut stored = Stored::default();
    assert_eq!((stored.write(&[take(60, 0), take(41, 0), take(40, 0)]), stored.meter(0)), (vec![1], [0, 0, 100]));
    stored.write(&[settle(&take(60, 0), 10, 1), settle(&take(40, 0), 45, 1)]);
    assert_eq!(stored.meter(1), [55, 55, 0]);
    assert!(stored.0.unwrap().newer.is_empty());
}

#[test]
fn expired_hold_is_spent_and_a_late_settlement_only_adds() {
    for (real, spent) in [(10, 60), (70, 70)] {
        let mut stored = Stored::default();
        stored.write(&[take(60, 0)]);
        assert_eq!([5, 6].map(|minute| stored.meter(minute)), [[0, 0, 60], [60, 60, 0]]);
        stored.write(&[settle(&take(60, 0), real, 6)]);
        assert_eq!(stored.meter(6), [spent, spent, 0]);
    }
}

#[test]
fn hold_across_midnight_takes_room_in_the_new_day_and_an_expired_one_does_not() {
    let mut stored = Stored::default();
    stored.write(&[take(30, -6), take(60, -1)]);
    assert_eq!((stored.write(&[take(41, 1)]), stored.meter(1)), (vec![0], [0, 30, 60]));
    stored.write(&[settle(&take(60, -1), 50, 2)]);
    assert_eq!(stored.meter(2), [50, 80, 0]);
}

#[test]
fn hold_that_expires_after_midnight_is_spent_in_the_new_day() {
    let mut stored = Stored::default();
    stored.write(&[take(30, -6), take(60, -1)]);
    assert_eq!(stored.meter(9), [60, 90, 0]);
    assert_eq!((stored.write(&[take(41, 9)]), stored.meter(9)), (vec![0], [60, 90, 0]));
}

#[test]
fn renewed_hold_lasts_until_its_latest_deadline_and_leaves_nothing_behind() {
    let mut stored = Stored::default();
    stored.write(&[take(60, 0), take(30, 1)]);
    stored.write(&[renew(&take(60, 0), 4), renew(&take(60, 0), 2)]);
    assert_eq!([8, 9].map(|minute| stored.meter(minute)), [[30, 30, 60], [90, 90, 0]]);
    stored.write(&[settle(&take(60, 0), 10, 8)]);
    assert_eq!(stored.meter(9), [40, 40, 0]);
    stored.write(&[renew(&take(60, 0), 8), renew(&take(30, 1), 8)]);
    assert_eq!(stored.meter(9), [40, 40, 0], "a renewal revives no hold");
    assert!(stored.0.unwrap().newer.is_empty());
}

#[test]
fn hold_that_is_renewed_past_midnight_expires_in_the_new_day() {
    let mut stored = Stored::default();
    stored.write(&[take(60, -8), take(30, -7)]);
    stored.write(&[renew(&take(60, -8), -3)]);
    assert_eq!(stored.meter(9), [60, 90, 0]);
}

#[test]
fn order_without_steps_keeps_the_holds() {
    let (mut stored, item) = (Stored::default(), PendingCharge { tokens: 5, windows: at(0).0, check: None });
    stored.write(&[take(60, 0)]);
    let plain = BudgetWrite::new(vec![item], Vec::new());
    stored.0 = count(stored.0.as_ref(), 1, at(0).1, &[WriteToCount { write: &plain, was_sent: false }]).unwrap().0;
    assert_eq!(stored.meter(0), [5, 5, 60]);
}

#[test]
fn hold_has_limits_for_its_tokens_and_its_ttl() {
    let refused = |(tokens, ttl)| TokenHold::new(tokens, ttl, at(0).1).err().map(|error| error.what);
    let tries = [(TOKENS_MAX, TTL_MAX), (TOKENS_MAX + 1, MINUTE), (1, TTL_MAX + MINUTE), (1, MINUTE / 61)];
    assert_eq!(tries.map(refused), [None, Some("tokens"), Some("ttl"), Some("ttl")]);
}

proptest! {
    #[test]
    fn record_covers_every_call_and_keeps_the_ceiling_under_any_clocks(
        calls in prop::collection::vec((1_u64..40, 0_i64..12, any::<bool>()), 0..40),
    ) {
        let (mut stored, mut open, mut billed) = (Stored::default(), Vec::<HoldChange>::new(), 0);
        for (tokens, minute, settles) in calls {
            if settles && !open.is_empty() {
                let taken = open.swap_remove(tokens as usize % open.len());
                billed += tokens % taken.hold.tokens;
                stored.write(&[settle(&taken, tokens % taken.hold.tokens, minute)]);
            } else if tokens % 3 == 0 && !open.is_empty() {
                stored.write(&[renew(&open[tokens as usize % open.len()], minute)]);
            } else if stored.write(&[take(tokens, minute)]).is_empty() {
                open.push(take(tokens, minute));
            }
            let ([spent, _, reserved], may_bill) = (stored.meter(0), open.iter().map(|it| it.hold.tokens).sum::<u64>());
            prop_assert!(spent >= billed && (billed + may_bill..=100).contains(&(spent + reserved)));
        }
    }
}
