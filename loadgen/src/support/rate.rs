//! Rates such as `667/s`, `40000/m`, `10000/15s`.
//!
//! A rate is a count and a period, not a floating-point frequency. Each start time follows from its number alone, so a schedule
//! does not drift.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::time::Duration;

use serde::{Serialize, Serializer};

use crate::support::duration;

/// A number of starts in every period, evenly spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    count: NonZeroU64,
    per: Duration,
}

impl Rate {
    /// One start in every period.
    pub(crate) fn every(per: Duration) -> Rate {
        Rate { count: NonZeroU64::MIN, per }
    }

    /// The total rate of `many` sources with this rate.
    pub(crate) fn of_each(self, many: u64) -> Rate {
        Rate { count: self.count.saturating_mul(NonZeroU64::new(many).unwrap_or(NonZeroU64::MIN)), ..self }
    }

    /// The number of starts within `length`.
    pub(crate) fn within(self, length: Duration) -> u64 {
        let starts = (length.as_nanos() * u128::from(self.count.get())).div_ceil(self.per.as_nanos().max(1));
        u64::try_from(starts).unwrap_or(u64::MAX)
    }

    /// The delay from the first start to start number `index`, rounded down to a nanosecond.
    pub(crate) fn offset(self, index: u64) -> Duration {
        let nanos = u128::from(index) * self.per.as_nanos() / u128::from(self.count.get());
        let second = 1_000_000_000;
        Duration::new(u64::try_from(nanos / second).unwrap_or(u64::MAX), (nanos % second) as u32)
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(input: &str) -> Result<Rate, String> {
        let wrong = |rule: &str| format!("`{input}` is not a rate: {rule}");
        let period = || wrong("it needs a period, like `667/s`, `40000/m` or `10000/15s`");
        let (count, period) = input.split_once('/').ok_or_else(period)?;
        let rule = "the count before the slash is a whole number from 1";
        let count = coordproto::input::count(count).map_err(|error| wrong(&format!("{rule}: {error}")))?;
        let count = NonZeroU64::new(count).ok_or_else(|| wrong(rule))?;
        // A bare unit means one of it.
        let is_unit = !period.is_empty() && period.chars().all(char::is_alphabetic);
        let spelled = if is_unit { format!("1{period}") } else { period.to_owned() };
        Ok(Rate { count, per: duration::parse(&spelled).map_err(|error| wrong(&error))? })
    }
}

impl Serialize for Rate {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let per = duration::format(self.per);
        let unit = match per.as_str() {
            "1s" => "s",
            "1m" => "m",
            "1h" => "h",
            other => other,
        };
        write!(f, "{}/{unit}", self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_a_rate_and_how_it_is_repeated() {
        for (input, repeated) in
            [("667/s", "667/s"), ("40000/m", "40000/m"), ("10000/15s", "10000/15s"), ("1/1h", "1/h")]
        {
            assert_eq!(input.parse::<Rate>().unwrap().to_string(), repeated);
        }
        for (input, repeated) in [("1.5k/s", "1500/s"), ("40_000/min", "40000/m"), ("3/d", "3/24h")] {
            assert_eq!(input.parse::<Rate>().unwrap().to_string(), repeated);
        }
    }

    #[test]
    fn refusal_names_the_input_and_the_rule() {
        let refused = |input: &str, rule: &str| {
            let error = input.parse::<Rate>().unwrap_err();
            assert!(error.contains(&format!("`{input}`")) && error.contains(rule), "{error}");
        };
        ["0", "-1", "1.5", "1k", "667", ""].into_iter().for_each(|input| refused(input, "needs a period"));
        for input in ["0/s", "-1/s", "1.5/s", "/s", "99999999999999999999/s"] {
            refused(input, "a whole number from 1");
        }
        ["1/", "1/15", "1/0s", "1/ s", "1/s/s"].into_iter().for_each(|input| refused(input, "is not a duration"));
    }

    #[test]
    fn nothing_drifts() {
        // Whole seconds are exact, although 1/667 s is not a whole number of nanoseconds.
        let rate: Rate = "667/s".parse().unwrap();
        assert!((0..3600).all(|second| rate.offset(667 * second) == Duration::from_secs(second)));
        let within = (0..667 * 10).map(|start| rate.offset(start));
        assert!(within.is_sorted());
        assert_eq!([1, 1_000, 1_001].map(|ms| rate.within(Duration::from_millis(ms))), [1, 667, 668]);
    }
}
