//! The schedule of a fleet run: heartbeats, and which claimer claims which seat in which wave. It depends only on the parameters
//! and the seed. [`Plan::digest`] identifies it.

use std::time::Duration;

use engine::env::Env;

use super::FleetArgs;
use crate::measure::histogram::nanos;
use crate::support::rate::Rate;

/// The fewest claimers for each seat, unless there are fewer in all.
const RIVALS: usize = 4;

/// The schedule of all nodes and claimers.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) args: FleetArgs,
    duration: Duration,
    seed: u64,
}

impl Plan {
    pub(super) fn new(args: &FleetArgs, duration: Duration, seed: u64) -> Plan {
        Plan { args: args.clone(), duration, seed }
    }

    /// The delay from the bring-up to the first claims.
    pub(super) fn race_after(&self) -> Duration {
        if self.args.steady { Duration::ZERO } else { self.args.warmup + self.duration / 3 }
    }

    pub(super) fn waves(&self) -> u64 {
        self.args.claims.div_ceil(self.args.claimers) as u64
    }

    /// The delay from the first wave to this one.
    pub(super) fn at(&self, wave: u64) -> Duration {
        let length = self.args.warmup + self.duration - self.race_after();
        Rate::every(length).of_each(self.waves()).offset(1) * wave as u32
    }

    /// Claims in a wave: one for each claimer; the last wave has the remainder.
    fn claims(&self, wave: u64) -> usize {
        let before = self.args.claimers.saturating_mul(wave as usize);
        self.args.claimers.min(self.args.claims.saturating_sub(before))
    }

    /// Which of a wave's seats each claimer wants; `None` when it skips the wave. Neighbouring claimers want the same seat. The
    /// borders between these groups are random in every wave.
    pub(super) fn seat(&self, wave: u64, claimer: usize) -> Option<usize> {
        let claims = self.claims(wave);
        if claimer >= claims {
            return None;
        }
        let turn = self.turn(wave) as usize;
        Some(((claimer + turn) % claims / RIVALS).min(seats(claims) - 1))
    }

    /// How far the borders between the groups are shifted in a wave.
    fn turn(&self, wave: u64) -> u64 {
        Env::seeded(self.seed.wrapping_add(wave)).below(self.claims(wave) as u64)
    }

    /// How many claimers want this seat in this wave.
    pub(super) fn rivals(&self, wave: u64, seat: usize) -> usize {
        let claims = self.claims(wave);
        if seat + 1 == seats(claims) { claims - seat * RIVALS } else { RIVALS }
    }

    /// A 64-bit hash of the schedule.
    pub(super) fn digest(&self) -> u64 {
        let FleetArgs { seats, nodes, heartbeat, .. } = self.args;
        let mut digest = Digest::default();
        digest.add(seats as u64);
        digest.add(nanos(heartbeat));
        (0..nodes).for_each(|node| digest.add(nanos(beat(heartbeat, node, nodes))));
        for wave in 0..self.waves() {
            digest.add(nanos(self.at(wave)));
            digest.add(self.claims(wave) as u64);
            digest.add(self.turn(wave));
        }
        digest.0
    }
}

/// A hash of a sequence of numbers (FNV-1a).
pub(crate) struct Digest(pub(crate) u64);

impl Default for Digest {
    fn default() -> Digest {
        Digest(0xcbf2_9ce4_8422_2325)
    }
}

impl Digest {
    pub(crate) fn add(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x0100_0000_01b3);
    }
}

/// A node's offset within the heartbeat interval: the nodes are spread evenly.
pub(super) fn beat(heartbeat: Duration, node: usize, nodes: usize) -> Duration {
    Rate::every(heartbeat).of_each(nodes as u64).offset(node as u64)
}

fn seats(claims: usize) -> usize {
    (claims / RIVALS).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::tests::parse;

    fn plan(claimers: usize, claims: usize, seed: u64) -> Plan {
        let args = format!("--seats 100 --nodes 7 --claimers {claimers} --claims {claims}");
        Plan::new(&parse(&args).unwrap(), Duration::from_secs(60), seed)
    }

    #[test]
    fn every_claim_is_planned_once_and_every_seat_is_wanted_by_several() {
        for (claimers, claims) in [(100, 10_000), (8, 60), (7, 7), (9, 100), (3, 3), (1, 5), (100, 13)] {
            let plan = plan(claimers, claims, 42);
            let mut planned = 0;
            for wave in 0..plan.waves() {
                let mut wanted = std::collections::BTreeMap::<usize, usize>::new();
                for seat in (0..claimers).filter_map(|claimer| plan.seat(wave, claimer)) {
                    *wanted.entry(seat).or_default() += 1;
                }
                planned += wanted.values().sum::<usize>();
                for (seat, rivals) in &wanted {
                    assert_eq!(*rivals, plan.rivals(wave, *seat), "{claimers} {claims}: seat {seat} of wave {wave}");
                    assert!(*rivals >= RIVALS.min(plan.claims(wave)), "{claimers} {claims}: {wanted:?}");
                }
                assert!(plan.at(wave) < Duration::from_secs(40), "the contest takes two thirds of the measured time");
            }
            assert_eq!(planned, claims);
        }
    }

    #[test]
    fn steady_claims_take_the_whole_time() {
        let mut plan = plan(10, 750, 42);
        plan.args.steady = true;
        assert_eq!((plan.waves(), plan.at(74)), (75, Duration::from_secs(74)), "warm-up and duration are 75 s");
    }

    #[test]
    fn nodes_beat_all_over_the_interval() {
        let beats: Vec<_> = (0..7).map(|node| beat(Duration::from_secs(15), node, 7).as_millis()).collect();
        assert_eq!(beats, [0, 2142, 4285, 6428, 8571, 10714, 12857]);
    }

    #[test]
    fn the_same_seed_gives_the_same_plan_and_another_seed_another() {
        let digest = |claims, seed| plan(100, claims, seed).digest();
        assert_eq!(digest(1000, 42), digest(1000, 42));
        assert_ne!(digest(1000, 42), digest(1000, 43));
        assert_ne!(digest(1000, 42), digest(1001, 42));
    }
}
