//! When a bucket's stream was created, and whether that same stream has lost acknowledged records.
//!
//! A write that gets an already used sequence shows a loss. But the records may return with another leader, and a stream that was
//! created again has lost nothing. So a loss counts only until a description of the stream shows one of these.
//!
//! Uses the stream's descriptions. Tests: in this file.

use coordproto::jetstream::verdict::StreamWatermark;
use jiff::Timestamp;

#[derive(Debug, Default)]
pub(super) struct StreamLineage {
    pub(super) created: Option<Timestamp>,
    pub(super) loss: Option<RecordLoss>,
}

#[derive(Debug)]
pub(super) struct RecordLoss {
    /// How far the stream had come before the loss.
    known: StreamWatermark,
    /// The leader in the first description after the loss. Its own later writes also raise the sequence, so they prove nothing.
    first_leader: Option<Box<str>>,
}

impl StreamLineage {
    /// Records that a quorum has stored a write at a sequence that the stream had passed before.
    pub(super) fn record_loss(&mut self, known: StreamWatermark) {
        self.loss = Some(RecordLoss { known, first_leader: None });
    }

    /// A loss ends with a new stream, or with another leader that has reached the known sequence.
    pub(super) fn record_description(&mut self, created: Timestamp, leader: &str, last_seq: u64) {
        self.created = Some(created);
        let Some(loss) = &mut self.loss else { return };
        if loss.known.is_replaced_by(created) {
            self.loss = None;
            return;
        }
        let first_leader = loss.first_leader.get_or_insert_with(|| leader.into());
        let is_other_leader = **first_leader != *leader;
        if is_other_leader && last_seq >= loss.known.seq() {
            self.loss = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_lasts_until_another_leader_has_the_sequence_or_the_stream_is_new() {
        let old = Timestamp::UNIX_EPOCH;
        let new = Timestamp::MAX;
        for (created, leader, seq, lasts) in
            [(old, "n1", 99, true), (old, "n2", 8, true), (old, "n2", 9, false), (new, "n1", 1, false)]
        {
            let mut lineage = StreamLineage::default();
            let mut known = StreamWatermark::default();
            known.admit(old, 9).unwrap();
            lineage.record_loss(known);
            lineage.record_description(old, "n1", 3);
            lineage.record_description(created, leader, seq);
            assert_eq!(lineage.loss.is_some(), lasts, "{leader} {seq}");
        }
    }
}
