//! When a bucket's stream was created, and whether that same stream has lost acknowledged records.
//!
//! Uses the stream's descriptions. Tests: in this file.

use coordproto::api::verdict::StreamWatermark;
use jiff::Timestamp;

#[derive(Debug, Default)]
pub(super) struct Lineage {
    pub(super) created: Option<Timestamp>,
    /// What was known before the loss, and the first leader after it.
    pub(super) loss: Option<(StreamWatermark, Option<Box<str>>)>,
}

impl Lineage {
    /// A quorum has stored a write at a sequence that the stream had passed before.
    pub(super) fn went_back(&mut self, known: StreamWatermark) {
        self.loss = Some((known, None));
    }

    /// A loss ends with a new stream, or with another leader that has reached the known sequence.
    pub(super) fn described(&mut self, created: Timestamp, leader: &str, last_seq: u64) {
        self.created = Some(created);
        self.loss.take_if(|(known, first)| {
            known.is_replaced_by(created)
                || **first.get_or_insert_with(|| leader.into()) != *leader && last_seq >= known.seq()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_lasts_until_another_leader_has_the_sequence_or_the_stream_is_new() {
        let (old, new) = (Timestamp::UNIX_EPOCH, Timestamp::MAX);
        for (created, leader, seq, lasts) in
            [(old, "n1", 99, true), (old, "n2", 8, true), (old, "n2", 9, false), (new, "n1", 1, false)]
        {
            let (mut lineage, mut known) = (Lineage::default(), StreamWatermark::default());
            known.admit(old, 9).unwrap();
            lineage.went_back(known);
            lineage.described(old, "n1", 3);
            lineage.described(created, leader, seq);
            assert_eq!(lineage.loss.is_some(), lasts, "{leader} {seq}");
        }
    }
}
