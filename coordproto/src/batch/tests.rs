use proptest::prelude::*;

use super::*;
use crate::tally::{ChargeVerdict, used};
use crate::window::Zone;

const NOON: &str = "2026-09-23T12:00:00Z";

fn instant(text: &str) -> Timestamp {
    text.parse().unwrap()
}

fn windows(now: &str) -> Windows {
    Windows::at(instant(now), &Zone::parse("timezone", "UTC").unwrap()).unwrap()
}

fn item(tokens: u64, month: u64) -> PendingCharge {
    let ceilings = Ceilings::parse([("month", month)]).unwrap();
    PendingCharge { tokens, windows: windows(NOON), check: Some((ceilings, instant(NOON))) }
}

fn batch(sender: u64, number: u64, since: u64, charges: &[PendingCharge]) -> ChargeBatch {
    ChargeBatch { sender, number, since, charges: charges.to_vec() }
}

/// A record and its revision, written by [`count`].
#[derive(Default)]
struct Stored {
    record: Option<BudgetRecord>,
    revision: u64,
}

impl Stored {
    fn write_at(&mut self, now: &str, batches: &[&ChargeBatch]) -> Vec<BatchReply> {
        let named = batches.iter().map(|batch| (*batch, true));
        let (written, replies) = count(self.record.as_ref(), self.revision, instant(now), named, |_, _| {});
        if let Some(written) = written {
            // What is read has passed through the store.
            (self.record, self.revision) = (Some(BudgetRecord::decode(&written.encode()).unwrap()), self.revision + 1);
        }
        replies
    }

    fn write(&mut self, batches: &[&ChargeBatch]) -> Vec<BatchReply> {
        self.write_at(NOON, batches)
    }

    fn month(&self) -> u64 {
        used(self.record.as_ref(), &windows(NOON)).month.spent
    }
}

fn verdicts(reply: &BatchReply, batch: &ChargeBatch) -> Vec<bool> {
    let BatchReply::Counted { before, .. } = reply else { panic!("{reply:?}") };
    judge(*before, &batch.charges).iter().map(|charged| charged.verdict == ChargeVerdict::Admitted).collect()
}

#[test]
fn batch_written_twice_counts_once_with_the_same_verdicts() {
    let mut stored = Stored::default();
    let (one, two) = (batch(1, 1, 0, &[item(60, 100), item(30, 100)]), batch(2, 1, 0, &[item(20, 100)]));
    let first = stored.write(&[&one, &two]);
    assert_eq!((verdicts(&first[0], &one), verdicts(&first[1], &two)), (vec![true, true], vec![false]));
    assert_eq!(stored.month(), 110);
    // Another process has the same batches, and one more.
    let three = batch(3, 1, 1, &[item(1, 1000)]);
    let second = stored.write(&[&two, &three, &one]);
    assert_eq!((verdicts(&second[2], &one), verdicts(&second[0], &two)), (vec![true, true], vec![false]));
    assert_eq!((stored.month(), stored.revision), (111, 2));
    let nothing = stored.write(&[&one, &two, &three]);
    assert_eq!((nothing.len(), stored.revision), (3, 2), "nothing is left to write");
}

#[test]
fn earlier_batch_of_a_sender_is_never_counted_after_a_later_one() {
    let mut stored = Stored::default();
    let (old, new) = (batch(1, 1, 0, &[item(1, 9)]), batch(1, 2, 0, &[item(2, 9)]));
    stored.write(&[&new]);
    assert_eq!(stored.write(&[&old]), [BatchReply::Forgotten]);
    assert_eq!(stored.month(), 2);
}

#[test]
fn forgotten_batch_is_never_counted_again() {
    let mut stored = Stored::default();
    let (one, later) = (batch(1, 1, 0, &[item(1, 9)]), batch(2, 1, 0, &[item(2, 9)]));
    stored.write(&[&one]);
    let after = "2026-09-23T12:10:01Z";
    stored.write_at(after, &[&later]);
    let batches = &stored.record.as_ref().unwrap().batches;
    assert_eq!((batches.last.len(), batches.forgotten), (1, 1), "the first is too old");
    assert_eq!(stored.write_at(after, &[&one]), [BatchReply::Forgotten]);
    // The sender has read the record since, so its next batch is new.
    let next = batch(1, 2, 2, &[item(4, 9)]);
    assert!(matches!(stored.write_at(after, &[&next])[..], [BatchReply::Counted { .. }]));
    assert_eq!(stored.month(), 7);
}

#[test]
fn record_names_a_bounded_number_of_batches() {
    let mut stored = Stored::default();
    for number in 0..3 {
        let senders: Vec<ChargeBatch> =
            (0..1000).map(|sender| batch(1 + number * 1000 + sender, 1, stored.revision, &[item(1, 9)])).collect();
        stored.write(&senders.iter().collect::<Vec<_>>());
    }
    let batches = &stored.record.as_ref().unwrap().batches;
    assert_eq!((batches.last.len(), batches.forgotten, stored.month()), (KEPT_BATCHES_MAX, 1, 3000));
}

#[test]
fn verdict_is_unknown_once_a_window_has_ended() {
    for (later, known) in
        [("2026-09-23T23:00:00Z", true), ("2026-09-24T00:00:00Z", false), ("2026-10-01T00:00:00Z", false)]
    {
        let mut stored = Stored::default();
        stored.write(&[&batch(1, 1, 0, &[item(5, 9)])]);
        let next = batch(2, 1, 0, &[PendingCharge { windows: windows(later), ..item(7, 9) }]);
        stored.write(&[&next]);
        let again = stored.write(&[&batch(1, 1, 0, &[item(5, 9)])]);
        assert_eq!(matches!(again[..], [BatchReply::Counted { .. }]), known, "{later}: {again:?}");
    }
}

#[test]
fn refusal_in_a_batch_counts_nothing() {
    let mut stored = Stored::default();
    assert_eq!(verdicts(&stored.write(&[&batch(1, 1, 0, &[item(0, 5)])])[0], &batch(1, 1, 0, &[item(0, 5)])), [true]);
    assert_eq!(stored.revision, 0, "a call with room is not recorded");
    stored.write(&[&batch(1, 2, 0, &[item(5, 5)])]);
    let refused = batch(1, 3, 1, &[item(0, 5)]);
    assert_eq!(verdicts(&stored.write(&[&refused])[0], &refused), [false]);
    let month = used(stored.record.as_ref(), &windows(NOON)).month;
    assert_eq!((month.spent, month.refused_at), (5, Some(instant(NOON))));
}

#[test]
fn message_with_a_label_of_another_period_is_refused() {
    let sent = serde_json::to_string(&batch(1, 1, 0, &[item(5, 5)])).unwrap();
    let back: ChargeBatch = serde_json::from_str(&sent).unwrap();
    assert_eq!(back.charges[0].windows[Period::Month].label, windows(NOON)[Period::Month].label);
    let swapped = sent.replace("\"2026-W39\"", "\"2026-09-23\"");
    let error = serde_json::from_str::<ChargeBatch>(&swapped).unwrap_err().to_string();
    assert!(error.contains("2026-09-23 is no week"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Writers repeat any copy of any batch at any time. Each batch counts once at most, and every reply has its first verdict.
    #[test]
    fn every_batch_counts_once_in_every_order(
        steps in proptest::collection::vec((0..4_usize, any::<prop::sample::Index>(), 0..40_i64, any::<bool>()), 1..150),
    ) {
        let mut stored = Stored::default();
        let mut copies: Vec<ChargeBatch> = Vec::new();
        let mut counted: Vec<(ChargeBatch, Option<u64>)> = Vec::new();
        let (mut numbers, mut second) = ([0_u64; 4], 0);
        for (sender, chosen, wait, makes) in steps {
            if makes || copies.is_empty() {
                numbers[sender] += 1;
                let charges = [item(1 + sender as u64, 50), item(2, 70)];
                copies.push(batch(sender as u64, numbers[sender], stored.revision, &charges));
            }
            second += wait;
            let now = instant("2026-09-23T00:00:00Z").saturating_add(jiff::SignedDuration::from_secs(second)).unwrap();
            let from = chosen.index(copies.len());
            let set: Vec<ChargeBatch> = copies[from..].iter().take(3).cloned().collect();
            let spent = stored.record.as_ref().map(|record| record.slots.month.spent);
            let replies = stored.write_at(&now.to_string(), &set.iter().collect::<Vec<_>>());
            let mut sum = spent.unwrap_or(0);
            for (batch, reply) in set.iter().zip(replies) {
                let earlier = counted.iter().find(|(earlier, _)| earlier == batch);
                let BatchReply::Counted { before, .. } = reply else { continue };
                let before = before.map(|slots| slots.month.spent);
                if let Some((_, first)) = earlier {
                    prop_assert_eq!(before.unwrap_or(0), first.unwrap_or(0));
                } else {
                    prop_assert_eq!(before.unwrap_or(0), sum);
                    counted.push((batch.clone(), before));
                    sum += batch.charges.iter().map(|item| item.tokens).sum::<u64>();
                }
            }
            prop_assert_eq!(stored.record.as_ref().map_or(0, |record| record.slots.month.spent), sum);
        }
    }
}

/// Only a batch that other processes may have had can be among the forgotten ones.
#[test]
fn batch_that_no_process_had_is_counted_whatever_was_forgotten() {
    let mut stored = Stored::default();
    stored.write(&[&batch(1, 1, 0, &[item(1, 9)])]);
    let later = instant(NOON) + jiff::SignedDuration::from_secs(BATCH_RETENTION_SECS + 1);
    stored.write_at(&later.to_string(), &[&batch(2, 1, 1, &[item(1, 9)])]);
    assert_eq!(stored.write(&[&batch(3, 1, 0, &[item(1, 9)])]), [BatchReply::Forgotten]);
    let own = batch(3, 1, u64::MAX, &[item(1, 9)]);
    assert!(matches!(stored.write(&[&own])[0], BatchReply::Counted { .. }));
    assert_eq!(stored.month(), 3);
}
