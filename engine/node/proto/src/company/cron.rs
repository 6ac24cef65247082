//! Cron patterns: reads them, says why one is refused, and finds those that do not do what they say.
//!
//! Every release reads the same patterns, so a fleet can mix releases and go back. A pattern of another dialect is refused with
//! its equivalent. Uses `croner`. Tests: `company/tests/cron.rs`.

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{Cron, Weekday};
use jiff::Timestamp;
use jiff::tz::TimeZone;

/// The longest pattern of a new document. A list of every value in every field is far shorter.
pub(super) const CHARS_MAX: usize = 1_000;

const FIVE_FIELDS: &str = "a cron pattern of five fields: minute, hour, day of month, month, day of week";

const MONTHS: [&str; 12] = [
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const DAYS: [&str; 7] = ["SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"];

/// One of the five fields.
struct Column {
    name: &'static str,
    first: u32,
    last: u32,
    /// The names of its values, from `first`.
    names: &'static [&'static str],
    takes: &'static str,
}

const COLUMNS: [Column; 5] = [
    Column { name: "minute", first: 0, last: 59, names: &[], takes: "0 to 59" },
    Column { name: "hour", first: 0, last: 23, names: &[], takes: "0 to 23" },
    Column { name: "day of month", first: 1, last: 31, names: &[], takes: "1 to 31, L, LW or 15W" },
    Column { name: "month", first: 1, last: 12, names: &MONTHS, takes: "1 to 12 or JAN to DEC" },
    Column { name: "day of week", first: 0, last: 6, names: &DAYS, takes: "0 to 7, SUN to SAT, FRI#2 or FRI#L" },
];

/// The times of a pattern that has some.
#[derive(Clone, Debug)]
pub struct Times(Cron);

impl Times {
    /// `None` for a pattern that is refused, or that names no day. A search for such a day would take two thousand years.
    pub fn of(pattern: &str) -> Option<Times> {
        read(pattern).filter(has_a_day).map(Times)
    }

    /// The latest time up to `now`, on the clock of `zone`.
    pub fn latest(&self, now: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
        // The search fails only outside the years 1 to 5000.
        Some(self.0.find_previous_occurrence(&now.to_zoned_datetime(zone.clone()), true).ok()?.timestamp())
    }
}

/// Reads a pattern as the scheduler understands it. When clocks go back, a fixed time fires once.
pub(super) fn read(text: &str) -> Option<Cron> {
    let parser = CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .fixed_time_rule(FixedTimeRule::NoWildcard)
        .build();
    // The parser also takes nicknames such as @daily, which hide the time.
    (!text.starts_with('@')).then(|| parser.parse(text).ok()).flatten()
}

/// Whether some calendar has a day of the pattern. Each month begins on each weekday, in leap years too.
fn has_a_day(cron: &Cron) -> bool {
    use Weekday::{Friday, Monday, Saturday, Sunday, Thursday, Tuesday, Wednesday};
    const WEEK: [Weekday; 7] = [Sunday, Monday, Tuesday, Wednesday, Thursday, Friday, Saturday];
    let pattern = &cron.pattern;
    // A date that does not exist is an error, and no match.
    let is_day =
        |year, month, day| WEEK.iter().any(|weekday| pattern.day_match(year, month, day, *weekday) == Ok(true));
    let mut months = (1..=12).filter(|month| pattern.month_match(*month) == Ok(true));
    months.any(|month| (1..=31).any(|day| is_day(2023, month, day) || is_day(2024, month, day)))
}

/// What an accepted pattern does that its author probably does not expect.
pub(super) fn surprise(text: &str) -> Option<&'static str> {
    let cron = read(text)?;
    if !has_a_day(&cron) {
        return Some("never fires: no month of the pattern has such a day. L stands for the last day of a month");
    }
    let fields: Vec<&str> = text.split_whitespace().collect();
    let is_too_wide = |(field, column): (&&str, &Column)| {
        let mut steps = field.split(',').filter_map(|item| item.split_once('/')?.1.parse::<u32>().ok());
        steps.any(|step| step > column.last - column.first + 1)
    };
    if fields.iter().zip(&COLUMNS).any(is_too_wide) {
        return Some(
            "a step is wider than its field, so only the first value fires: */90 in the minute means every hour",
        );
    }
    let pattern = &cron.pattern;
    let is_either = !(pattern.is_dom_wildcard() || pattern.is_dow_wildcard() || pattern.matches_dom_and_dow());
    let has_star = matches!(fields[..], [_, _, day, _, weekday] if day.starts_with('*') || weekday.starts_with('*'));
    (is_either && has_star).then_some(
        "fires when the day of month or the day of week matches. For both, as in Debian's cron, put + before the day of week",
    )
}

/// Why [`read`] refuses a text, and the mend. It quotes only patterns, because a misplaced value may be a secret.
pub(super) fn refusal(text: &str) -> String {
    if text.len() > CHARS_MAX {
        return FIVE_FIELDS.to_owned();
    }
    let text = text.trim().to_uppercase();
    if let Some(nickname) = text.strip_prefix('@') {
        let pattern = match nickname {
            "HOURLY" => "0 * * * *",
            "DAILY" | "MIDNIGHT" => "0 0 * * *",
            "WEEKLY" => "0 0 * * SUN",
            "MONTHLY" => "0 0 1 * *",
            "YEARLY" | "ANNUALLY" => "0 0 1 1 *",
            _ => return format!("{FIVE_FIELDS}; a nickname with @ is not read"),
        };
        return format!("a nickname with @ is not read; write \"{pattern}\"");
    }
    if text.starts_with("TZ=") || text.starts_with("CRON_TZ=") {
        return "a pattern has no time zone of its own; remove it, and set the company's time_zone".to_owned();
    }
    let fields: Vec<&str> = text.split_whitespace().collect();
    if let Some((pattern, Some(cause))) = respelled(&fields) {
        return format!("{cause}; write \"{pattern}\"");
    }
    let joined = fields.join(" ").replace(", ", ",").replace(" ,", ",");
    if let Some((pattern, _)) = respelled(&joined.split(' ').collect::<Vec<_>>()) {
        return format!("a list has no spaces; write \"{pattern}\"");
    }
    if fields.len() != COLUMNS.len() {
        return format!("{FIVE_FIELDS}. This one has {}{}", fields.len(), without_seconds_and_year(&fields));
    }
    let is_wrong = |index: &usize| {
        let mut alone = ["*"; 5];
        alone[*index] = fields[*index];
        respelled(&alone).is_none()
    };
    match (0..COLUMNS.len()).find(is_wrong).map(|index| &COLUMNS[index]) {
        Some(Column { name, takes, .. }) => {
            format!("the {name} takes {takes}; also *, a list (1,3), a range (1-5) and a step from 1 (*/2)")
        }
        None => FIVE_FIELDS.to_owned(),
    }
}

/// The mends for a pattern of Quartz, Spring or EventBridge. Six fields can mean two things.
fn without_seconds_and_year(fields: &[&str]) -> String {
    let readings: &[(&str, &[&str])] = match fields {
        ["0", five @ .., "*"] if five.len() == 5 => &[("without the second and the year", five)],
        ["0", .., "*"] => {
            &[("if the first is the second", &fields[1..]), ("if the last is the year", &fields[..fields.len() - 1])]
        }
        ["0", five @ ..] => &[("if the first is the second", five)],
        [five @ .., "*"] => &[("if the last is the year", five)],
        _ => &[],
    };
    let mut mends = String::new();
    let mut has_number = false;
    for (reading, five) in readings {
        let Some((pattern, _)) = respelled(five) else { continue };
        mends += &format!("; {reading}, write \"{pattern}\"");
        has_number |= five[4].starts_with(|first: char| first.is_ascii_digit());
    }
    if has_number {
        mends += ". Here 1 is Monday; in Quartz and EventBridge it is Sunday";
    }
    mends
}

/// Five fields as [`read`] takes them, and the first thing that had to change.
fn respelled(fields: &[&str]) -> Option<(String, Option<&'static str>)> {
    if fields.len() != COLUMNS.len() {
        return None;
    }
    let mut cause = None;
    let mut written = Vec::new();
    for (field, column) in fields.iter().zip(&COLUMNS) {
        let items: Vec<String> = field.split(',').map(|item| column.respelled(item, &mut cause)).collect();
        written.push(items.join(","));
    }
    let pattern = written.join(" ");
    read(&pattern).map(|_| (pattern, cause))
}

impl Column {
    /// One item of a list, with the same values.
    fn respelled(&self, item: &str, cause: &mut Option<&'static str>) -> String {
        let mut because = |why| *cause = cause.or(Some(why));
        let mut item = item.to_owned();
        if item.contains(['–', '—', '−']) {
            because("a range takes a plain hyphen");
            item = item.replace(['–', '—', '−'], "-");
        }
        for name in self.names.iter().filter(|name| name.len() > 3) {
            if item.contains(name) {
                because("a name has three letters");
                item = item.replace(name, &name[..3]);
            }
        }
        if item == "?" && !self.name.starts_with("day") {
            because("? stands only for a day");
            return "*".to_owned();
        }
        let (range, step) = match item.split_once('/').map(|(range, step)| (range, step.parse::<usize>())) {
            None => (&*item, None),
            Some((range, Ok(step @ 1..))) => (range, Some(step)),
            Some(_) => return item,
        };
        let ends = range.split_once('-').and_then(|(from, to)| Some((self.value(from)?, self.value(to)?)));
        let ends_on_sunday = self.names == DAYS && (range.ends_with("-7") || range.ends_with("-SUN"));
        match (ends, step) {
            (Some((from, to)), _) if from > to && !ends_on_sunday => {
                because("a range cannot wrap around");
                let high = from..=self.last;
                let low = self.first..=to;
                let parts: Vec<String> = match step {
                    None => [high, low].iter().map(|part| self.range(*part.start(), *part.end())).collect(),
                    Some(step) => high.chain(low).step_by(step).map(|value| self.range(value, value)).collect(),
                };
                parts.join(",")
            }
            (None, Some(step)) if range.is_empty() || self.value(range).is_some() => {
                because("a step needs * or a range before it");
                match self.value(range) {
                    // A * in a field of days changes how other programs combine the two.
                    Some(from) if from > self.first || self.name.starts_with("day") => {
                        format!("{from}-{}/{step}", self.last)
                    }
                    _ => format!("*/{step}"),
                }
            }
            _ => item,
        }
    }

    /// The value of a number or a name. Sunday is 0, also as 7.
    fn value(&self, text: &str) -> Option<u32> {
        let named = (self.first..).zip(self.names).find(|(_, name)| name[..3] == *text).map(|(value, _)| value);
        let value = named.or_else(|| text.parse().ok())?;
        let value = if self.names == DAYS && value == 7 { 0 } else { value };
        (self.first..=self.last).contains(&value).then_some(value)
    }

    fn range(&self, from: u32, to: u32) -> String {
        let word = |value: u32| match self.names.get((value - self.first) as usize) {
            Some(name) => name[..3].to_owned(),
            None => value.to_string(),
        };
        if from == to { word(from) } else { format!("{}-{}", word(from), word(to)) }
    }
}
