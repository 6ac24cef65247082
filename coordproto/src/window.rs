//! The calendar windows of a token budget: the current day, ISO week and month on a company's clock.
//!
//! The time zone database is in the binary, so all nodes of one build cut the same windows.
//!
//! The windows of one period have no gaps and no overlaps. So a window begins when the local calendar first reaches its first
//! day, and ends where the next one begins:
//!
//! - A midnight that does not exist: the day begins when the clock jumps past it.
//! - A midnight that happens twice: the day begins the first time.
//! - A day that does not exist has no window.
//!
//! Labels are `2026-09-23`, `2026-W39` and `2026-09`. A week has its ISO year. Tests: `window/tests.rs`.

use std::fmt;
use std::ops::{Index, IndexMut};
use std::str::FromStr;

use jiff::civil::{Date, ISOWeekDate, Time, Weekday};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ToSpan};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::answer::BadArgument;
use crate::key::shortened;

/// The first year of a label.
pub const YEAR_MIN: i16 = 1970;

/// The last year of a label. Four-digit years keep labels sorted as text, and every window needs a representable end.
pub const YEAR_MAX: i16 = 9998;

/// The longest time zone name to look up. All names in the database are less than half as long.
const ZONE_NAME_BYTES_MAX: usize = 64;

/// The period of a ceiling, in order of length. The order decides between two windows that end together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Period {
    /// From midnight to midnight: 23 to 25 hours as a rule.
    Day,
    /// The ISO week, from Monday.
    Week,
    /// The calendar month.
    Month,
}

impl Period {
    /// Every period, the shortest first.
    pub const ALL: [Period; 3] = [Period::Day, Period::Week, Period::Month];

    /// Its name: `day`, `week` or `month`.
    pub fn name(self) -> &'static str {
        match self {
            Period::Day => "day",
            Period::Week => "week",
            Period::Month => "month",
        }
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Period {
    type Err = BadArgument;

    fn from_str(name: &str) -> Result<Period, BadArgument> {
        Period::ALL
            .into_iter()
            .find(|period| period.name() == name)
            .ok_or_else(|| BadArgument::new("period", shortened(name), "a period is day, week or month"))
    }
}

/// One value for each period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByPeriod<T> {
    /// Of the day.
    pub day: T,
    /// Of the week.
    pub week: T,
    /// Of the month.
    pub month: T,
}

impl<T> ByPeriod<T> {
    /// Calls `each` for every period's value.
    pub fn from_fn(mut each: impl FnMut(Period) -> T) -> ByPeriod<T> {
        ByPeriod { day: each(Period::Day), week: each(Period::Week), month: each(Period::Month) }
    }
}

impl<T> Index<Period> for ByPeriod<T> {
    type Output = T;

    fn index(&self, period: Period) -> &T {
        match period {
            Period::Day => &self.day,
            Period::Week => &self.week,
            Period::Month => &self.month,
        }
    }
}

impl<T> IndexMut<Period> for ByPeriod<T> {
    fn index_mut(&mut self, period: Period) -> &mut T {
        match period {
            Period::Day => &mut self.day,
            Period::Week => &mut self.week,
            Period::Month => &mut self.month,
        }
    }
}

/// The name of a window. It also determines the period.
///
/// Labels of one period sort in calendar order, and so do their texts. Labels of different periods sort by period.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WindowLabel {
    period: Period,
    first: Date,
}

impl WindowLabel {
    /// The label of the window of `period` that contains `date`; `None` if its year is out of bounds.
    pub fn of(period: Period, date: Date) -> Option<WindowLabel> {
        let (first, year) = match period {
            Period::Day => (date, date.year()),
            Period::Week => {
                let week = date.iso_week_date();
                (ISOWeekDate::new(week.year(), week.week(), Weekday::Monday).ok()?.date(), week.year())
            }
            Period::Month => (date.first_of_month(), date.year()),
        };
        (YEAR_MIN..=YEAR_MAX).contains(&year).then_some(WindowLabel { period, first })
    }

    /// The period.
    pub fn period(self) -> Period {
        self.period
    }

    /// The first day of the window.
    pub fn first(self) -> Date {
        self.first
    }

    /// The first day after the window.
    pub fn after(self) -> Date {
        self.first.saturating_add(match self.period {
            Period::Day => 1.day(),
            Period::Week => 7.days(),
            Period::Month => 1.month(),
        })
    }

    fn read(text: &str) -> Option<WindowLabel> {
        let year = text.get(..4)?.parse().ok()?;
        let number = |at: std::ops::Range<usize>| text.get(at)?.parse::<i8>().ok();
        let label = match text.len() {
            10 => WindowLabel::of(Period::Day, Date::new(year, number(5..7)?, number(8..10)?).ok()?),
            8 => WindowLabel::of(Period::Week, ISOWeekDate::new(year, number(6..8)?, Weekday::Monday).ok()?.date()),
            7 => WindowLabel::of(Period::Month, Date::new(year, number(5..7)?, 1).ok()?),
            _ => None,
        }?;
        // Refuse other separators, signs and spaces: each label has one spelling.
        (label.to_string() == text).then_some(label)
    }
}

impl fmt::Display for WindowLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let year = self.first.year();
        let month = self.first.month();
        let day = self.first.day();
        match self.period {
            Period::Day => write!(f, "{year:04}-{month:02}-{day:02}"),
            Period::Week => {
                let week = self.first.iso_week_date();
                write!(f, "{:04}-W{:02}", week.year(), week.week())
            }
            Period::Month => write!(f, "{year:04}-{month:02}"),
        }
    }
}

impl fmt::Debug for WindowLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for WindowLabel {
    type Err = BadArgument;

    fn from_str(text: &str) -> Result<WindowLabel, BadArgument> {
        WindowLabel::read(text).ok_or_else(|| {
            let rule = format!(
                "a window is a day (2026-09-23), an ISO week (2026-W39) or a month (2026-09) of the years {YEAR_MIN} to {YEAR_MAX}"
            );
            BadArgument::new("window label", shortened(text), rule)
        })
    }
}

impl Serialize for WindowLabel {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for WindowLabel {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WindowLabel, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(de::Error::custom)
    }
}

/// A company's time zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone(TimeZone);

impl Zone {
    /// An instant on this clock, to the second, as in `2027-01-05T09:00:00+09:00[Asia/Tokyo]`. In UTC it ends in `Z`.
    pub fn show(&self, at: Timestamp) -> String {
        if self.name().ends_with("UTC") {
            format!("{at:.0}")
        } else {
            format!("{:.0}", at.to_zoned_datetime(self.0.clone()))
        }
    }

    /// Reads a time zone setting. `field` is its name in errors.
    ///
    /// A name is an area and a place in the IANA database's spelling, such as `Europe/Berlin`, or `UTC`, or `Etc/UTC`. Offsets,
    /// POSIX rules and legacy names are refused, because they name no place or have changed their meaning.
    ///
    /// # Errors
    /// Any other text.
    pub fn parse(field: &'static str, name: &str) -> Result<Zone, BadArgument> {
        let refuse = |rule: String| Err(BadArgument::new(field, shortened(name), rule));
        if name.is_empty() {
            return refuse("empty; a time zone is an IANA name such as Europe/Berlin, or UTC".to_owned());
        }
        let found = if name.len() <= ZONE_NAME_BYTES_MAX { TimeZoneDatabase::bundled().get(name).ok() } else { None };
        let Some(zone) = found else {
            return refuse(
                "not in the IANA time zone database; a time zone is a name such as Europe/Berlin, or UTC".to_owned(),
            );
        };
        let spelled = zone.iana_name().unwrap_or_default();
        if !matches!(spelled, "UTC" | "Etc/UTC") && (!spelled.contains('/') || spelled.starts_with("Etc/")) {
            return refuse(
                "an offset or a legacy abbreviation; a time zone is an area and a place such as Europe/Berlin, or UTC"
                    .to_owned(),
            );
        }
        if spelled != name {
            return refuse(format!("the IANA time zone database spells it {spelled}"));
        }
        Ok(Zone(zone))
    }

    /// Its name, as the database spells it.
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or_default()
    }

    /// The window with this label on this zone's clock.
    pub fn window(&self, label: WindowLabel) -> Window {
        Window { label, start: self.start_of(label.first()), end: self.start_of(label.after()) }
    }

    /// The first instant at which the local calendar has reached `date`: the first of two midnights, or the jump over a missing
    /// one. This holds because no zone has jumped from before a midnight to after it since [`YEAR_MIN`]; a test checks that.
    fn start_of(&self, date: Date) -> Timestamp {
        self.0
            .to_ambiguous_timestamp(date.to_datetime(Time::midnight()))
            .compatible()
            .expect("the days that labels begin and end with lie years within what an instant can be")
    }

    /// The last day that has begun at `now`. After the clock was put back over midnight, that is the day after the one it
    /// shows.
    fn day_at(&self, now: Timestamp) -> Date {
        let shown = self.0.to_datetime(now).date();
        match shown.tomorrow() {
            Ok(next) if (YEAR_MIN..=YEAR_MAX).contains(&next.year()) && self.start_of(next) <= now => next,
            _ => shown,
        }
    }
}

/// One window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// Its name.
    pub label: WindowLabel,
    /// Its first instant.
    pub start: Timestamp,
    /// The first instant after it, when its allowance is renewed.
    pub end: Timestamp,
}

/// The three windows current at an instant, and their time zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Windows {
    zone: Zone,
    windows: ByPeriod<Window>,
}

impl Windows {
    /// The windows current at `now` in `zone`.
    ///
    /// # Errors
    /// An instant outside the years of labels, for example from a clock that was never set.
    pub fn at(now: Timestamp, zone: &Zone) -> Result<Windows, BadArgument> {
        let day = zone.day_at(now);
        let label = |period| {
            WindowLabel::of(period, day).ok_or_else(|| {
                let rule = format!("windows are cut in the years {YEAR_MIN} to {YEAR_MAX}");
                BadArgument::new("instant", now.to_string(), rule)
            })
        };
        let labels = ByPeriod { day: label(Period::Day)?, week: label(Period::Week)?, month: label(Period::Month)? };
        Ok(Windows { zone: zone.clone(), windows: ByPeriod::from_fn(|period| zone.window(labels[period])) })
    }

    /// Windows of which only the labels are known. They begin and end on the clock of UTC.
    pub fn labelled(labels: ByPeriod<WindowLabel>) -> Windows {
        let zone = Zone(TimeZone::UTC);
        Windows { windows: ByPeriod::from_fn(|period| zone.window(labels[period])), zone }
    }

    /// The time zone of the windows.
    pub fn zone(&self) -> &Zone {
        &self.zone
    }
}

impl Index<Period> for Windows {
    type Output = Window;

    fn index(&self, period: Period) -> &Window {
        &self.windows[period]
    }
}

#[cfg(test)]
mod tests;
