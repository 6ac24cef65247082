//! `latency.hlog`: HdrHistogram's interval log, from which its standard tools merge runs and cut out periods.
//!
//! Uses the writer of the crate `hdrhistogram`. Tests: in this file, and with another reader in `tests/measuring`.

use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime};

use hdrhistogram::Histogram;
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};

use crate::measure::due::DueTimeline;
use crate::measure::histogram::{TOP, nanos};
use crate::results::report::{FileError, Report, write_file};

const FILE: &str = "latency.hlog";

const EXPLANATION: &str =
    " Latencies in nanoseconds, from the intended start. An interval has the operations that were due in it.
 The tag of an operation has its ok and refused answers. The tag NAME.unanswered has all others, each as 60 s.";

/// The standard tools show a line's maximum in milliseconds.
const NS_PER_MS: f64 = 1e6;

/// Writes the log of a run into `dir`.
pub(crate) fn write(dir: &Path, report: &Report, ops: &[(&str, DueTimeline)]) -> Result<(), FileError> {
    let text = encode(report, ops).expect("a histogram with constant bounds can be written to memory");
    write_file(&dir.join(FILE), &text)
}

fn encode(report: &Report, ops: &[(&str, DueTimeline)]) -> io::Result<Vec<u8>> {
    let started_at = SystemTime::try_from(report.started_at).map_err(io::Error::other)?;
    let mut header = IntervalLogWriterBuilder::new();
    header.add_comment(EXPLANATION);
    for (name, op) in &report.measurements.ops {
        if let Some(unanswered) = op.arrivals.unanswered_in_words() {
            header.add_comment(&format!(" {name}: {unanswered}"));
        }
    }
    header.with_start_time(started_at).with_base_time(started_at).with_max_value_divisor(NS_PER_MS);

    let width = ops.iter().map(|(_, timeline)| timeline.width).max().unwrap_or(Duration::from_secs(1));
    let mut intervals = Vec::new();
    for (name, timeline) in ops {
        intervals.extend(timeline.periods(width).map(|(start_ns, interval)| (start_ns, *name, interval)));
    }
    // A reader stops at the first line after its period.
    intervals.sort_by_key(|(start_ns, ..)| *start_ns);

    let mut text = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let mut log = header.begin_log_with(&mut text, &mut serializer)?;
    let mut histogram = Histogram::<u64>::new_with_bounds(1, nanos(TOP), 3).map_err(io::Error::other)?;
    for (start_ns, name, interval) in intervals {
        let answers = (name.to_owned(), Vec::from_iter(interval.answers()));
        let unanswered = (format!("{name}.unanswered"), vec![(nanos(TOP), interval.unanswered())]);
        for (tag, values) in [answers, unanswered] {
            if values.iter().all(|(_, count)| *count == 0) {
                continue;
            }
            histogram.reset();
            values.into_iter().for_each(|(ns, count)| histogram.saturating_record_n(ns, count));
            let start = Duration::from_nanos(start_ns);
            log.write_histogram(&histogram, start, width, Tag::new(&tag)).map_err(io::Error::other)?;
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    use super::*;
    use crate::results::report::Anomalies;
    use crate::results::report::tests::{full, recorded};

    #[test]
    fn log_has_a_tag_for_each_operation_that_ran_and_places_the_unanswered_at_their_due_time() {
        let text = encode(&full(Anomalies::default()), &recorded().by_due_time()).unwrap();
        let mut seconds = BTreeMap::<String, Vec<u64>>::new();
        let mut last = Duration::ZERO;
        for entry in IntervalLogIterator::new(&text) {
            let LogEntry::Interval(interval) = entry.unwrap() else { continue };
            assert!(interval.start_timestamp() >= last, "lines are in the order of time");
            last = interval.start_timestamp();
            seconds.entry(interval.tag().unwrap().as_str().to_owned()).or_default().push(last.as_secs());
        }
        let expected = [
            ("claim".to_owned(), vec![6]),
            // The first five seconds are warm-up.
            ("renew".to_owned(), Vec::from_iter(5..65)),
            // Unknown answers and errors, and one operation that never started.
            ("renew.unanswered".to_owned(), vec![10, 65]),
        ];
        assert_eq!(seconds, expected.into());
        assert!(String::from_utf8(text).unwrap().contains("\n# renew: 98 of 6,001 got no answer\n"));
    }
}
