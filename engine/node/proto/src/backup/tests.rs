//! The floor, the frames, the manifest and the records of a backup.

use bytes::Bytes;
use coordproto::slot::{BUDGETS, EPOCHS, INBOX, OBJECTS, SLOTS};
use jiff::SignedDuration;

use super::*;

fn at(hours: i64) -> Timestamp {
    "2026-01-02T03:04:05Z".parse::<Timestamp>().unwrap() + SignedDuration::from_hours(hours)
}

fn micros(hours: i64) -> u64 {
    at(hours).as_microsecond().unsigned_abs()
}

#[test]
fn backup_leaves_out_only_what_describes_processes() {
    let left: Vec<_> = SLOTS.iter().map(|slot| slot.name).filter(|name| parts().all(|part| part != *name)).collect();
    assert_eq!(left, ["leases", "duties", "status", "rate", "changes"]);
    let order: Vec<_> = parts().filter(|part| ["ledger", "inbox", "fires", "claims"].contains(part)).collect();
    assert_eq!(order, ["claims", "fires", "inbox", "ledger"]);
    assert!(!records::is_copied(&OBJECTS, "restore.config.pointer") && !records::is_data(&OBJECTS, "keys"));
    assert!(records::is_copied(&BUDGETS, "=budget.calls.org") && records::is_data(&BUDGETS, "=budget.calls.org"));
    // An older backup has counters in `epochs`.
    for key in ["leases", "duties", "seat.a"] {
        assert!(!records::is_copied(&EPOCHS, key) && !records::is_data(&EPOCHS, key), "{key}");
    }
}

#[test]
fn floor_follows_the_clock_and_keeps_a_lead() {
    assert_eq!(floor::choose(at(1), at(0), 7), Ok(micros(1)));
    assert_eq!(floor::choose(at(-1), at(0), 7), Ok(micros(-1)), "a small token is below a slow clock too");
    assert_eq!(floor::choose(at(2), at(0), micros(100)), Ok(micros(102)));
}

#[test]
fn floor_with_a_clock_behind_the_tokens_or_near_the_limit_is_refused() {
    assert!(floor::choose(at(-2), at(0), micros(-1)).unwrap_err().contains("Set the clock"));
    assert!(floor::choose(at(-1), at(0), micros(-2)).is_err(), "the fleet's next term began above that clock");
    assert!(floor::choose(Timestamp::UNIX_EPOCH + SignedDuration::from_hours(1), at(0), 7).is_err());
    assert!(floor::choose(at(1), at(0), u64::MAX).unwrap_err().contains("2^53"));
}

#[test]
fn ceiling_is_read_only_from_a_base_record() {
    let record = r#"{"protocol":5,"base":70,"ceiling":900}"#.as_bytes();
    assert_eq!(records::ceiling(&EPOCHS, record), 900);
    assert_eq!(records::ceiling(&INBOX, record), 0);
    assert_eq!(records::ceiling(&EPOCHS, br#"{"resource":"seat:a","epoch":4}"#), 0);
}

#[test]
fn frames_come_back_and_every_cut_inside_one_is_refused() {
    let mut bytes = Vec::new();
    frame::put(&mut bytes, "a", Some(b"")).unwrap();
    frame::put(&mut bytes, "b", None).unwrap();
    frame::put(&mut bytes, "c", Some(b"\0\xff")).unwrap();
    let values = [Some(Bytes::new()), None, Some(Bytes::from_static(b"\0\xff"))];
    let frames: Vec<_> = ["a", "b", "c"].map(str::to_owned).into_iter().zip(values).collect();
    assert_eq!(frame::split(bytes.clone().into()), Ok(frames));
    for end in (1..bytes.len()).filter(|end| ![9, 18].contains(end)) {
        assert!(frame::split(Bytes::copy_from_slice(&bytes[..end])).is_err(), "{end}");
    }
    assert!(frame::size([0xff; 8]).is_err() && frame::put(&mut bytes, "d", Some(&vec![0; 3 << 20])).is_err());
}

#[test]
fn manifest_with_a_changed_field_or_a_missing_part_is_refused() {
    let parts = parts().map(|name| Part { name: name.to_owned(), ..Part::default() }).collect();
    let mut manifest = Manifest { format: FORMAT, highest: 9, parts, ..Manifest::default() };
    manifest.checksum = manifest.digest();
    assert_eq!(manifest.check(), Ok(()));
    assert!(Manifest { highest: 8, ..manifest.clone() }.check().unwrap_err().contains("checksum"));
    manifest.parts.pop();
    manifest.checksum = manifest.digest();
    assert!(manifest.check().unwrap_err().contains("parts"));
}

#[test]
fn restored_record_names_no_old_revision() {
    let spend = r#"{"day":{"label":"2026-01-02","spent":5},"week":{"label":"2026-W01","spent":5},"month":{"label":"2026-01","spent":5}"#;
    let budget = format!(r#"{spend},"batches":{{"counter":3,"forgotten":900}}}}"#);
    assert_eq!(records::restored(&INBOX, budget.clone().into()), budget);
    assert_eq!(records::restored(&BUDGETS, budget.into()), format!("{spend}}}"));
}

#[test]
fn events_of_a_client_node_keep_no_restore_out() {
    assert!(!super::records::is_data(&coordproto::slot::CUSTODY, "c1-8f70e1c9a0963c30"));
}
