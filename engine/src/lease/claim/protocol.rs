//! Chooses the protocol of a claim's next round.
//!
//! The choice is a pure function of the request and of what the claim has learned. It uses no store and no clock.
//!
//! Tests: in this file.

use crate::lease::version_gate::ProtocolCheck;

/// The order in which a claim writes the lease's record and its fencing counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimProtocol {
    /// Commits a token that was issued earlier. See [`handover`](super::handover).
    Handover { token: u64 },
    /// Bumps the counter, then commits. See [`token_first`](super::token_first).
    TokenFirst,
    /// Wins the record, then bumps the counter. See [`two_writes`](super::two_writes).
    TwoWrites,
    /// Wins the record, bumps the counter, then commits. See [`three_writes`](super::three_writes).
    ThreeWrites,
}

/// Everything that the choice of a protocol depends on.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClaimFacts<'a> {
    /// A token that was issued ahead, and that no round has tried yet.
    pub(super) early_token: Option<u64>,
    /// Whether the lease has a deadline of its own, and the caller allows a bump before the record is written.
    pub(super) may_bump_first: bool,
    /// Whether the request has a placement hint.
    pub(super) has_hint: bool,
    pub(super) is_seat: bool,
    /// The answer of the protocol gate. `None` before a seat's first round, and for every other lease.
    pub(super) protocol_check: Option<&'a ProtocolCheck>,
}

/// The cheapest protocol that the facts allow.
///
/// A round begins with reads, which may rule its protocol out. Each protocol's module says how it falls back then.
pub(super) fn choose_protocol(facts: ClaimFacts<'_>) -> ClaimProtocol {
    if let Some(token) = facts.early_token {
        return ClaimProtocol::Handover { token };
    }
    // A bump also stores the hint. If the bump came first, a claim that is then refused would have changed the hint.
    if facts.may_bump_first && !facts.has_hint {
        return ClaimProtocol::TokenFirst;
    }
    if !facts.is_seat {
        return ClaimProtocol::ThreeWrites;
    }
    match facts.protocol_check {
        // The first round asks the gate together with its other reads, so it assumes the usual answer.
        None | Some(ProtocolCheck::TwoWrites) => ClaimProtocol::TwoWrites,
        // If the gate is closed, `admit` refuses a new tenure. The round still reads the record, to name its holder.
        Some(ProtocolCheck::ThreeWrites | ProtocolCheck::Closed(_)) => ClaimProtocol::ThreeWrites,
    }
}

#[cfg(test)]
mod tests {
    use coordproto::key::Resource;

    use super::ClaimProtocol::{Handover, ThreeWrites, TokenFirst, TwoWrites};
    use super::*;
    use crate::lease::version_gate::OlderLease;

    #[test]
    fn choose_protocol_for_each_kind_of_claim_follows_the_table() {
        let lock = ClaimFacts {
            early_token: None,
            may_bump_first: false,
            has_hint: false,
            is_seat: false,
            protocol_check: None,
        };
        let client = ClaimFacts { may_bump_first: true, ..lock };
        let seat = ClaimFacts { is_seat: true, ..lock };
        let closed = ProtocolCheck::Closed(OlderLease { resource: Resource::parse("seat:a").unwrap(), protocol: 2 });
        let table = [
            (lock, ThreeWrites),
            (ClaimFacts { has_hint: true, ..lock }, ThreeWrites),
            (ClaimFacts { early_token: Some(7), ..lock }, Handover { token: 7 }),
            (client, TokenFirst),
            (ClaimFacts { has_hint: true, ..client }, ThreeWrites),
            (ClaimFacts { early_token: Some(7), ..client }, Handover { token: 7 }),
            (ClaimFacts { early_token: Some(7), has_hint: true, ..client }, Handover { token: 7 }),
            (seat, TwoWrites),
            (ClaimFacts { has_hint: true, ..seat }, TwoWrites),
            (ClaimFacts { protocol_check: Some(&ProtocolCheck::TwoWrites), ..seat }, TwoWrites),
            (ClaimFacts { protocol_check: Some(&ProtocolCheck::ThreeWrites), ..seat }, ThreeWrites),
            (ClaimFacts { protocol_check: Some(&closed), ..seat }, ThreeWrites),
        ];
        for (facts, expected) in table {
            assert_eq!(choose_protocol(facts), expected, "{facts:?}");
        }
    }
}
