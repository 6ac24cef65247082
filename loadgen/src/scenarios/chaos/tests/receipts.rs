use std::collections::BTreeMap;
use std::time::Duration;

use engine::env::Env;
use nodeproto::record::history::Exchange;

use crate::nodes::load::Clock;
use crate::scenarios::chaos::receipts::{CHARGE_TOKENS, Charge, Receipts, Tenure};

#[test]
fn history_check_finds_a_missing_and_a_double_exchange_and_skips_what_was_never_read() {
    let env = Env::seeded(1);
    let (origin, mut receipts) = (env.now(), Receipts::default());
    let (clock, at) = (Clock::since(&env, origin), |number: usize| origin + Duration::from_secs(number as u64));
    let exchange =
        |number| Exchange { at: clock.wall(at(number)), asked: format!("#{number}"), replied: String::new() };
    receipts.read(0, &[0, 2, 2, 3].map(exchange), clock);
    receipts.read(0, &Vec::from_iter((10..30).map(exchange)), clock);
    let done = (0..30).map(|number| (number, 0, at(number)));
    let check = receipts.histories(done);
    assert_eq!((check.evidence, check.wrong), (Some(24), 2), "{check:?}");
    assert!(check.cases[0].starts_with("delivery-1 is done, and 0") && check.cases[1].contains("2 times"), "{check:?}");
}

#[test]
fn lease_check_finds_an_overlap_a_shared_token_and_one_that_went_back() {
    let origin = Env::seeded(1).now();
    let tenure = |token, from| Tenure {
        token,
        from: origin + Duration::from_secs(from),
        until: origin + Duration::from_secs(from + 2),
    };
    for (token, from, wrong) in [(6, 2, 0), (6, 1, 1), (5, 2, 1), (4, 2, 1)] {
        let mut receipts = Receipts::default();
        receipts.tenures = vec![tenure(5, 0), tenure(token, from)];
        assert_eq!(receipts.leases().wrong, wrong, "{token} {from}");
        let shards = [("a", tenure(5, 0)), ("b", tenure(5, 0)), ("a", tenure(token, from))];
        receipts.shards = shards.map(|(shard, tenure)| (shard.to_owned(), tenure)).into();
        assert_eq!(receipts.shards().wrong, wrong, "{token} {from}");
    }
}

#[test]
fn charge_check_finds_a_lost_a_double_and_an_unsettled_charge() {
    for (counted, may_stay_open, wrong) in [(1, true, 0), (2, true, 0), (0, true, 2), (3, true, 2), (1, false, 1)] {
        let mut receipts = Receipts::default();
        receipts.charges =
            vec![Charge { is_confirmed: true, ..Charge::default() }, Charge { may_stay_open, ..Charge::default() }];
        let mut spent = BTreeMap::from([None, Some(0)].map(|scope| (scope, counted * CHARGE_TOKENS + 7)));
        assert_eq!((receipts.charges(Some(&mut spent)).wrong, spent[&None]), (wrong, 7), "{counted} {may_stay_open}");
    }
}

#[test]
fn budget_check_finds_a_lost_and_a_double_charge_of_the_program() {
    for (totals, spent, wrong) in [([1, 3, 2], 4, 0), ([1, 2, 4], 3, 1), ([1, 2, 2], 3, 1), ([1, 2, 3], 5, 1)] {
        let mut receipts = Receipts::default();
        receipts.program_charges_sent = 4;
        receipts.program_totals = totals.into();
        assert_eq!(receipts.program_budget(spent).wrong, wrong, "{totals:?} {spent}");
    }
}
