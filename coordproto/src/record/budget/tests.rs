use super::*;
use crate::tally::{TokenCharge, charge_all};
use crate::window::{Windows, Zone};

fn record() -> BudgetRecord {
    let spend = |label: &str, spent| WindowSpend { label: label.parse().unwrap(), spent, refused_at: None };
    BudgetRecord {
        slots: ByPeriod {
            day: WindowSpend {
                refused_at: Some("2026-09-23T10:00:00.5Z".parse().unwrap()),
                ..spend("2026-09-23", 101)
            },
            week: spend("2026-W39", 9_007_199_254_740_993),
            month: spend("2026-09", u64::MAX),
        },
        batches: CountedBatches::default(),
        newer: Map::new(),
    }
}

const WIRE: &str = r#"{"day":{"label":"2026-09-23","spent":101,"refused_at":"2026-09-23T10:00:00.5Z"},"week":{"label":"2026-W39","spent":9007199254740993},"month":{"label":"2026-09","spent":18446744073709551615}}"#;

#[test]
fn a_record_keeps_its_wire_shape_and_its_counters_are_exact() {
    assert_eq!(record().encode(), WIRE);
    assert_eq!(BudgetRecord::decode(WIRE.as_bytes()).unwrap(), record());
}

#[test]
fn what_a_newer_build_keeps_beside_is_written_back_by_every_charge() {
    let wire = format!(r#"{},"quarter":{{"label":"2026-Q3","spent":18446744073709551615}}}}"#, &WIRE[..WIRE.len() - 1]);
    let zone = Zone::parse("timezone", "UTC").unwrap();
    let windows = Windows::at("2026-09-23T12:00:00Z".parse().unwrap(), &zone).unwrap();
    let read = BudgetRecord::decode(wire.as_bytes()).unwrap();
    let (written, _) = charge_all(Some(&read), &[TokenCharge::Post { tokens: 1, windows: &windows }]);
    let written = written.unwrap();
    assert_eq!(written.slots.day.spent, 102);
    assert_eq!(written.newer, read.newer);
    assert!(written.encode().ends_with(br#","quarter":{"label":"2026-Q3","spent":18446744073709551615}}"#));
}

#[test]
fn fields_of_a_newer_build_decide_nothing_wherever_they_stand() {
    let wire = r#"{"quarter":{"label":"2026-Q3","spent":-1},"v":2,"day":{"currency":"EUR","label":"2026-09-23","spent":1},
        "week":{"label":"2026-W39","spent":2,"by":null},"month":{"label":"2026-09","spent":3,"refused_at":null}}"#;
    let record = BudgetRecord::decode(wire.as_bytes()).unwrap();
    assert_eq!(Period::ALL.map(|period| record.slots[period].spent), [1, 2, 3]);
}

#[test]
fn what_is_not_a_whole_record_is_unknown() {
    let mut broken: Vec<String> = ["", "{}", "null", "[]", "0", "garbage"].map(String::from).into();
    broken.push(WIRE[..WIRE.len() - 1].to_owned());
    for (old, new) in [
        (r#""spent":101"#, r#""spent":"101""#),
        (r#""spent":101"#, r#""spent":101.0"#),
        (r#""spent":101"#, r#""spent":1e2"#),
        (r#""spent":101"#, r#""spent":-1"#),
        (r#""spent":101"#, r#""spent":null"#),
        (r#""spent":101"#, r#""spent":101,"spent":1"#),
        (r#""spent":101,"#, ""),
        ("18446744073709551615", "18446744073709551616"),
        (r#""2026-09-23","#, r#""2026-09-31","#),
        (r#""2026-09-23","#, r#""2026-W39","#),
        (r#""2026-W39""#, r#""2026-09""#),
        (r#""2026-09","#, r#""2026-09-01","#),
        (r#""label":"2026-09","#, ""),
        (r#""week""#, r#""weak""#),
        (r#""week""#, r#""day""#),
        ("10:00:00.5Z", "25:00:00Z"),
    ] {
        let wire = WIRE.replacen(old, new, 1);
        assert_ne!(wire, WIRE, "{old} is in the record");
        broken.push(wire);
    }
    for wire in broken {
        assert!(matches!(BudgetRecord::decode(wire.as_bytes()), Err(Cause::Undecodable(_))), "{wire}");
    }
}

#[test]
fn a_scope_is_one_segment_and_comes_back_byte_for_byte() {
    let seat = |handle: &str| BudgetScope::Seat(handle.into());
    for (scope, want) in [
        (BudgetScope::Org, "org"),
        (seat("alpha"), "seat=3Aalpha"),
        (seat("org"), "seat=3Aorg"),
        (seat("A.B"), "seat=3AA=2EB"),
        (seat("a:b"), "seat=3Aa=3Ab"),
        (seat("::1"), "seat=3A=3A=3A1"),
        (seat("é *"), "seat=3A=C3=A9=20=2A"),
    ] {
        let key = scope.key().unwrap();
        assert_eq!((key.as_str(), BudgetScope::of(&key)), (want, Some(scope)));
    }
    for handle in ["", &"a".repeat(5000)] {
        assert_eq!(seat(handle).key().unwrap_err().what, "seat", "{handle}");
    }
    for raw in ["alpha", "org.a", "seat=3A", "seat=3Aa.b", "seat.a"] {
        assert_eq!(BudgetScope::of(&Key::parse(raw).unwrap()), None, "{raw}");
    }
}
