//! The turns of a round: which design does which operation, as the flags choose them.
//!
//! A turn has the name `operation/design`. Uses [`PeersArgs`]. Tests: at the end of this file.

use std::time::Duration;

use crate::harness::run::Run;
use crate::scenarios::peers_args::{Alternative, PeersArgs, Work};

/// Renews all seats once, and checks the claims with a listing. It has no figure.
const HELD: &str = "held/engine held/kv held/etcd held/etcd_node held/etcd_batch held/raw";

/// Releases the seats where that is not measured. It has no figure.
const CLEAR: &str = "clear/engine clear/kv clear/etcd clear/etcd_node clear/etcd_batch clear/raw";

/// The operations in their order, each with its turns.
const TURNS: [(Work, &str); 16] = [
    (Work::Claim, "claim/engine claim/kv claim/etcd claim/etcd_node claim/etcd_batch claim/raw"),
    (Work::Renew, "renew/engine renew/kv renew/etcd renew/etcd_node"),
    (Work::RenewBurst, "renew_burst/engine renew_burst/kv renew_burst/etcd renew_burst/etcd_node renew_burst/baseline"),
    (Work::List, "list/engine list/kv list/etcd list/etcd_node list/baseline"),
    (Work::Release, "release/engine release/kv release/etcd release/etcd_node release/etcd_batch release/raw"),
    (Work::Reclaim, "reclaim/engine reclaim/kv reclaim/etcd reclaim/etcd_node reclaim/etcd_batch reclaim/raw"),
    (
        Work::ReclaimOffered,
        "reclaim_offered/engine reclaim_offered/kv reclaim_offered/etcd reclaim_offered/etcd_node \
         reclaim_offered/etcd_batch reclaim_offered/raw",
    ),
    (
        Work::ClaimUsed,
        "claim_used/engine claim_used/kv claim_used/etcd claim_used/etcd_node claim_used/etcd_batch claim_used/raw",
    ),
    (Work::ListResting, "list_resting/engine list_resting/etcd"),
    (Work::ListFirst, "list_first/engine list_first/baseline"),
    (Work::ListChanged, "list_changed/engine list_changed/baseline"),
    (Work::Failover, "failover/engine failover/etcd_node failover/library"),
    (Work::Handover, "handover/engine handover/etcd handover/library"),
    (Work::Crash, "crash/engine crash/etcd_node"),
    (Work::Lock, "lock/engine lock/etcd"),
    (Work::Freeze, "freeze/engine freeze/etcd_node"),
];

/// The operations that need no claimed seats.
const WITHOUT_SEATS: [Work; 8] = [
    Work::Failover,
    Work::Handover,
    Work::Crash,
    Work::Lock,
    Work::Freeze,
    Work::ListResting,
    Work::ListFirst,
    Work::ListChanged,
];

/// The operations that only `--work` chooses.
const ON_REQUEST: [Work; 7] =
    [Work::ReclaimOffered, Work::ClaimUsed, Work::Failover, Work::Handover, Work::Crash, Work::Lock, Work::Freeze];

/// Every turn that a run can have.
pub(super) fn all() -> impl Iterator<Item = &'static str> {
    TURNS.into_iter().map(|(_, turns)| turns).chain([HELD, CLEAR]).flat_map(|turns| turns.split(' '))
}

/// The operation and the design of a turn.
pub(super) fn parts(turn: &str) -> (&str, &str) {
    turn.split_once('/').unwrap_or((turn, ""))
}

/// Whether a turn lists plain records.
pub(super) fn is_of_records(turn: &str) -> bool {
    turn.starts_with("list_")
}

impl PeersArgs {
    /// The turns of a round: a list for each operation, with the designs that do it.
    pub(super) fn round(&self) -> Vec<Vec<&'static str>> {
        let does = |work: Work| self.work.contains(&work) || self.work.is_empty() && !ON_REQUEST.contains(&work);
        let has_seats = TURNS.iter().any(|(work, _)| does(*work) && !WITHOUT_SEATS.contains(work));
        let mut round = Vec::new();
        for (work, turns) in TURNS {
            match work {
                Work::Claim if has_seats => round.extend([turns, HELD]),
                Work::Release if has_seats && !does(work) => round.push(CLEAR),
                Work::Reclaim | Work::ReclaimOffered | Work::ClaimUsed if does(work) => {
                    round.extend([turns, HELD, CLEAR])
                }
                _ if does(work) => round.push(turns),
                _ => {}
            }
        }
        round.into_iter().map(|turns| turns.split(' ').filter(|turn| self.is_chosen(turn)).collect()).collect()
    }

    fn is_chosen(&self, turn: &str) -> bool {
        let has = |design: Alternative| self.against.is_empty() || self.against.contains(&design);
        match parts(turn).1 {
            "kv" => has(Alternative::Kv),
            // Plain records and the lock are the same in both designs of etcd.
            "etcd" if is_of_records(turn) || matches!(turn, "handover/etcd" | "lock/etcd") => {
                has(Alternative::Etcd) || has(Alternative::EtcdNode)
            }
            "etcd" => has(Alternative::Etcd),
            "etcd_node" => has(Alternative::EtcdNode),
            "baseline" => has(Alternative::Baseline),
            "library" => self.against.contains(&Alternative::Library),
            "etcd_batch" => self.against.contains(&Alternative::EtcdBatch),
            "raw" => self.against.contains(&Alternative::Raw),
            _ => true,
        }
    }

    /// Whether a round has such a turn.
    pub(super) fn has(&self, turn: impl Fn(&str) -> bool) -> bool {
        self.round().concat().into_iter().any(turn)
    }

    /// How long to repeat an operation that has no end of its own: those turns divide the run's duration.
    pub(super) fn slice(&self, run: &Run) -> Duration {
        let is_repeated = |turn: &&str| turn.starts_with("list") || turn.starts_with("renew_burst/");
        let repeated = self.round().concat().into_iter().filter(is_repeated).count().max(1);
        run.duration / u32::try_from(repeated * self.rounds).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::parse;

    fn round(args: &str) -> String {
        parse::<PeersArgs>(args).unwrap().round().concat().join(" ")
    }

    #[test]
    fn round_without_flags_has_every_turn_but_those_on_request() {
        assert!(!round("").contains("handover"));
        let on_request = "--work reclaim_offered,claim_used,failover,handover,crash,lock,freeze";
        let round = round("") + " " + &round(on_request);
        assert!(["library", "etcd_batch", "raw"].iter().all(|design| !round.contains(design)));
        let against = "--against library,etcd_batch,raw";
        let round = [round, self::round(against), self::round(&format!("{against} {on_request}"))].join(" ");
        assert!(all().all(|turn| round.split(' ').any(|chosen| chosen == turn)), "{round}");
    }

    #[test]
    fn round_with_chosen_work_also_claims_checks_and_releases() {
        let seats = "claim/engine held/engine clear/engine reclaim/engine held/engine clear/engine";
        assert_eq!(round("--against baseline --work reclaim"), seats);
        let records = "list_resting/engine list_resting/etcd list_first/engine";
        assert_eq!(round("--against etcd_node --work list_first,list_resting"), records);
    }
}
