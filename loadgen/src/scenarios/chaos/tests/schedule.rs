use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum;

use crate::scenarios::chaos::schedule::{Episode, Fault, Kind, MINUTE, plan};

fn all() -> Vec<Kind> {
    Kind::value_variants()
        .iter()
        .copied()
        .filter(|kind| !kind.is_sickness() && !matches!(kind, Kind::PowerCut | Kind::CrashLoop))
        .chain([Kind::Upgrade])
        .collect()
}

#[test]
fn sick_member_meets_only_requests() {
    let episodes = Vec::from_iter((0..20).flat_map(|seed| plan(seed, MINUTE * 10, 3, Kind::value_variants())));
    let sick = Vec::from_iter(episodes.iter().filter(|it| it.faults.iter().any(|fault| fault.kind.is_sickness())));
    assert_eq!(BTreeSet::from_iter(sick.iter().map(|episode| episode.faults[0].kind)).len(), 5);
    assert!(sick.iter().flat_map(|episode| &episode.faults[1..]).all(|fault| fault.kind.is_request()));
}

#[test]
fn power_cuts_hit_all_members_at_varied_times_and_some_repeat() {
    let episodes = plan(1, MINUTE * 60, 3, &[Kind::PowerCut]);
    assert!(faults(&episodes).all(|fault| fault.members.len() == 3));
    assert!(BTreeSet::from_iter(faults(&episodes).map(|fault| (fault.after, fault.length))).len() > 30);
    assert!(episodes.iter().any(|episode| episode.faults[0].after > MINUTE * 2));
    let repeated = Vec::from_iter(episodes.iter().filter(|episode| episode.faults.len() == 2));
    assert!(!repeated.is_empty() && repeated.len() < episodes.len());
    assert!(repeated.iter().all(|it| it.faults[1].after >= it.faults[0].after + it.faults[0].length));
}

fn ten_minutes(seed: u64, members: usize) -> Vec<Episode> {
    plan(seed, MINUTE * 10, members, &all())
}

fn faults(episodes: &[Episode]) -> impl Iterator<Item = &Fault> {
    episodes.iter().flat_map(|episode| &episode.faults)
}

#[test]
fn plan_depends_only_on_its_arguments() {
    assert_eq!(ten_minutes(1, 3), ten_minutes(1, 3));
    assert_ne!(ten_minutes(1, 3), ten_minutes(2, 3));
}

#[test]
fn ten_minutes_hold_most_kinds_with_overlaps_and_long_faults() {
    for seed in 0..200 {
        let episodes = ten_minutes(seed, 3);
        let kinds: BTreeSet<Kind> = faults(&episodes).map(|fault| fault.kind).collect();
        assert!(kinds.len() >= all().len() - 1, "seed {seed}: {kinds:?}");
        assert!(faults(&episodes).filter(|fault| fault.length > MINUTE).count() >= 2, "seed {seed}");
        let overlaps = |episode: &Episode| episode.faults[1..].iter().any(|it| it.after < episode.faults[0].length);
        assert!(episodes.iter().any(overlaps), "seed {seed}");
        assert!(episodes.windows(2).all(|two| two[0].end() == two[1].at), "seed {seed}");
        assert!(episodes.last().unwrap().at < MINUTE * 10, "seed {seed}");
    }
}

#[test]
fn procedure_never_meets_another_fault_and_no_process_gets_two() {
    for (seed, members) in (0..200).flat_map(|seed| [(seed, 3), (seed, 5)]) {
        let episodes = ten_minutes(seed, members);
        assert_eq!(episodes[0].faults[0].kind, Kind::Upgrade);
        assert!(faults(&episodes[1..]).all(|fault| fault.kind != Kind::Upgrade));
        for Episode { faults, .. } in &episodes {
            let has = |kind| faults.iter().any(|fault| fault.kind == kind);
            if has(Kind::Replace) || has(Kind::Upgrade) {
                assert!(faults[1..].iter().all(|fault| fault.kind.is_request()), "{faults:?}");
            }
            assert!(!has(Kind::Restore) || faults.len() == 1, "{faults:?}");
            let hit: Vec<usize> = faults.iter().flat_map(Fault::processes).copied().collect();
            assert_eq!(hit.len(), BTreeSet::from_iter(&hit).len(), "{faults:?}");
            let quorum = faults.iter().find(|fault| fault.kind == Kind::Quorum);
            assert!(quorum.is_none_or(|fault| fault.members.len() * 2 > members), "{faults:?}");
        }
    }
}

#[test]
fn run_of_any_length_has_only_the_chosen_kinds_and_at_least_one_fault() {
    for (kind, seconds) in all().into_iter().flat_map(|kind| [(kind, 1), (kind, 300)]) {
        let episodes = plan(7, Duration::from_secs(seconds), 3, &[kind]);
        assert_eq!(faults(&episodes).map(|fault| fault.kind).collect::<BTreeSet<_>>(), [kind].into());
    }
}
