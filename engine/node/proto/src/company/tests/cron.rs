//! Cron patterns: their times, their refusals and their warnings.

use jiff::tz::TimeZoneDatabase;
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use serde_json::json;

use super::super::*;

/// The refusal of a pattern, or its warning.
fn judged(pattern: &str) -> Result<Option<String>, String> {
    let role = json!({"schedules": {"s": {"cron": pattern, "message": "m"}}});
    let company = Company::read(&json!({"name": "Acme", "roles": {"ada": role}}));
    let company = company.map_err(|problems| problems.all()[0].rule.clone())?;
    let warning = company.warnings().iter().find(|warning| warning.path == "roles.ada.schedules.s.cron");
    Ok(warning.map(|warning| warning.rule.clone()))
}

/// The pattern itself, or the one that its refusal offers.
fn mended(pattern: &str) -> String {
    judged(pattern).map_or_else(|rule| rule.split('"').nth(1).expect(&rule).to_owned(), |_| pattern.to_owned())
}

/// The four times before `now` in Berlin, in UTC.
fn times(pattern: &str, now: &str) -> String {
    let (times, zone) = (Times::of(pattern).unwrap(), TimeZoneDatabase::bundled().get("Europe/Berlin").unwrap());
    let mut now: Timestamp = now.parse().unwrap();
    let mut earlier = || {
        now = times.latest(now - SignedDuration::from_secs(1), &zone).unwrap();
        now.strftime("%m-%d %H:%M").to_string()
    };
    [earlier(), earlier(), earlier(), earlier()].join(", ")
}

/// The times are those of the Python package croniter 8.0.1, for the pattern as it was typed.
#[test]
fn pattern_or_its_offered_mend_has_the_times_of_croniter() {
    for (pattern, want) in [
        ("0/15 * * * *", "03-03 10:00, 03-03 09:45, 03-03 09:30, 03-03 09:15"),
        ("5/20 * * * *", "03-03 10:05, 03-03 09:45, 03-03 09:25, 03-03 09:05"),
        ("0 22-6 * * *", "03-03 05:00, 03-03 04:00, 03-03 03:00, 03-03 02:00"),
        ("0 22-6/3 * * *", "03-03 03:00, 03-03 00:00, 03-02 21:00, 03-02 03:00"),
        ("0 9 * * FRI-MON", "03-02 08:00, 03-01 08:00, 02-28 08:00, 02-27 08:00"),
        ("0 9 * * 6-1", "03-02 08:00, 03-01 08:00, 02-28 08:00, 02-23 08:00"),
        ("0 0 1 NOV-FEB *", "01-31 23:00, 12-31 23:00, 11-30 23:00, 10-31 23:00"),
        ("@daily", "03-02 23:00, 03-01 23:00, 02-28 23:00, 02-27 23:00"),
        ("@weekly", "02-28 23:00, 02-21 23:00, 02-14 23:00, 02-07 23:00"),
        ("@monthly", "02-28 23:00, 01-31 23:00, 12-31 23:00, 11-30 23:00"),
        ("0 9 ? * mon-fri", "03-03 08:00, 03-02 08:00, 02-27 08:00, 02-26 08:00"),
        ("0\t9\t*\t*\t7", "03-01 08:00, 02-22 08:00, 02-15 08:00, 02-08 08:00"),
        ("0 9 13 * FRI", "02-27 08:00, 02-20 08:00, 02-13 08:00, 02-06 08:00"),
        ("0 0 L * *", "02-27 23:00, 01-30 23:00, 12-30 23:00, 11-29 23:00"),
        ("0 9 * * FRI#2", "02-13 08:00, 01-09 08:00, 12-12 08:00, 11-14 08:00"),
    ] {
        assert_eq!(times(&mended(pattern), "2026-03-03T10:07:00Z"), want, "{pattern}");
    }
}

/// The times are those of the Python package cronsim 2.9, which has the rules of Debian's cron.
#[test]
fn clock_changes_and_both_days_have_the_times_of_debians_cron() {
    for (pattern, now, want) in [
        ("30 2 * * *", "2026-03-30T12:00:00Z", "03-30 00:30, 03-29 01:00, 03-28 01:30, 03-27 01:30"),
        ("30 2 * * *", "2026-10-26T12:00:00Z", "10-26 01:30, 10-25 00:30, 10-24 00:30, 10-23 00:30"),
        // Debian needs no +.
        ("0 9 */2 * +MON", "2026-03-03T10:07:00Z", "02-23 08:00, 02-09 08:00, 01-19 08:00, 01-05 08:00"),
    ] {
        assert_eq!(times(pattern, now), want, "{pattern}");
    }
}

/// `0/15 * * * *`, `0 22-6 * * *`, `FRI-MON`, and the patterns of other programs.
#[test]
fn refused_pattern_gets_its_reason_and_its_mend() {
    for (pattern, want) in [
        ("0/15 * * * *", r#"a step needs * or a range before it; write "*/15 * * * *""#),
        ("5/15 /2 * * *", r#"a step needs * or a range before it; write "5-59/15 */2 * * *""#),
        ("0 22-6 * * *", r#"a range cannot wrap around; write "0 22-23,0-6 * * *""#),
        ("0 9 * * fri-mon", r#"a range cannot wrap around; write "0 9 * * FRI-SAT,SUN-MON""#),
        ("0 9 * * Monday-Friday", r#"a name has three letters; write "0 9 * * MON-FRI""#),
        ("0 9 * * 1–5", r#"a range takes a plain hyphen; write "0 9 * * 1-5""#),
        ("0 ? * * *", r#"? stands only for a day; write "0 * * * *""#),
        ("0 9, 17 * * *", r#"a list has no spaces; write "0 9,17 * * *""#),
        ("@Daily", r#"a nickname with @ is not read; write "0 0 * * *""#),
        ("@reboot", "day of week; a nickname with @ is not read"),
        ("CRON_TZ=UTC 0 9 * * *", "set the company's time_zone"),
        ("0 30 9 * * ?", r#"This one has 6; if the first is the second, write "30 9 * * ?""#),
        ("30 9 ? * 2 *", r#"write "30 9 ? * 2". Here 1 is Monday; in Quartz and EventBridge it is Sunday"#),
        ("0 5 9 * * *", r#"the second, write "5 9 * * *"; if the last is the year, write "0 5 9 * *""#),
        ("0 30 9 * * ? *", r#"This one has 7; without the second and the year, write "30 9 * * ?""#),
        ("30 9 * *", "day of week. This one has 4"),
        ("0", "This one has 1"),
        ("0 *", "This one has 2"),
        ("60 9 * * *", "the minute takes 0 to 59"),
        ("*/0 9 * * *", "a step from 1"),
        ("0 24 * * *", "the hour takes 0 to 23"),
        ("0 9 0 * *", "the day of month takes 1 to 31"),
        ("0 9 * 0 *", "the month takes 1 to 12"),
        ("0/5 9 * * TOK_SECRET123", "the day of week takes 0 to 7"),
    ] {
        let rule = judged(pattern).unwrap_err();
        assert!(rule.contains(want) && !rule.contains("TOK"), "{pattern}: {rule}");
    }
}

/// `0 0 31 4 *`, the 31st of April.
#[test]
fn pattern_that_never_fires_is_a_warning_and_has_no_times_to_search() {
    for pattern in ["0 0 31 4 *", "0 0 30,31 FEB ?", "0 0 31 2,4,6,9,11 *", "0 0 1 * +MON#2"] {
        assert!(judged(pattern).unwrap().unwrap().starts_with("never fires"), "{pattern}");
        assert!(Times::of(pattern).is_none() && cron(pattern).is_some(), "{pattern}");
    }
    for pattern in ["0 0 29 2 *", "0 0 31 4 MON", "0 0 31 3,4 *", "0 0 * 2 MON#5", "0 0 L 2 *", "0 0 29 2 +MON"] {
        assert_eq!(judged(pattern), Ok(None), "{pattern}");
        assert!(Times::of(pattern).is_some(), "{pattern}");
    }
}

#[test]
fn pattern_that_fires_at_other_times_than_it_says_is_a_warning() {
    for (pattern, want) in [("*/90 * * * *", "a step is wider"), ("0 9 */2 * MON", "fires when the day of month or")] {
        assert!(judged(pattern).unwrap().unwrap().starts_with(want), "{pattern}");
    }
    for pattern in ["*/60 */24 * * *", "0 9 */2 * *", "0 9 1-7 * MON", "0 9 */2 * +MON", "0 9 * * FRI-SUN"] {
        assert_eq!(judged(pattern), Ok(None), "{pattern}");
    }
}

proptest! {
    #[test]
    fn offered_mend_is_accepted(pattern in r"(([0-9]{1,2}|\*|\?|FRI|sun|May|é)?([-/,#][0-9]{1,2})? ){4,7}") {
        if let Err(rule) = judged(&pattern) {
            for mend in rule.split('"').skip(1).step_by(2) {
                prop_assert!(judged(mend).is_ok(), "{}", rule);
            }
        }
    }
}
