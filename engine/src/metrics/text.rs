//! Writes [`Metrics`] in Prometheus's text format.
//!
//! Uses [`super::table`]. Tests: in this file, and `engine/tests/engine/metrics.rs`.

use std::fmt::{self, Display, Formatter};

use super::Metrics;
use super::table::{self, CLASSES, GROUPS, MetricDescription, NO_CAUSE};
use crate::jetstream::KINDS;

/// Label values come from the table and need no escapes.
pub(super) struct PrometheusText<'a>(pub(super) &'a Metrics);

impl Display for PrometheusText<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Metrics { operations, latencies, held, lost, connection, is_connected } = self.0;
        let name = write_header(f, table::OPERATIONS, "counter")?;
        for counted in operations {
            let family = counted.family();
            let definite = [("yes", NO_CAUSE, counted.yes()), ("no", NO_CAUSE, counted.no())];
            let unknown = counted.causes().map(|(cause, count)| ("unknown", cause, count));
            for (answer, cause, count) in definite.into_iter().chain(unknown) {
                writeln!(f, r#"{name}{{family="{family}",answer="{answer}",cause="{cause}"}} {count}"#)?;
            }
        }
        let name = write_header(f, table::SECONDS, "histogram")?;
        for (group, latency) in GROUPS.into_iter().zip(latencies) {
            for (bound, count) in table::bounds().zip(latency.cumulative()) {
                writeln!(f, r#"{name}_bucket{{group="{group}",le="{bound}"}} {count}"#)?;
            }
            writeln!(f, r#"{name}_bucket{{group="{group}",le="+Inf"}} {}"#, latency.count())?;
            writeln!(f, r#"{name}_sum{{group="{group}"}} {}"#, latency.sum().as_micros() as f64 / 1e6)?;
            writeln!(f, r#"{name}_count{{group="{group}"}} {}"#, latency.count())?;
        }
        let name = write_header(f, table::REQUESTS, "counter")?;
        for kind in KINDS {
            writeln!(f, r#"{name}{{kind="{}"}} {}"#, table::kind(kind), connection.of(kind))?;
        }
        for (metric, kind, value) in [
            (table::RESENDS, "counter", connection.resends),
            (table::CONNECTED, "gauge", u64::from(*is_connected)),
            (table::LOSSES, "counter", connection.disconnects),
        ] {
            let name = write_header(f, metric, kind)?;
            writeln!(f, "{name} {value}")?;
        }
        for (metric, kind, counts) in [(table::HELD, "gauge", held), (table::LOST, "counter", lost)] {
            let name = write_header(f, metric, kind)?;
            for (class, count) in CLASSES.into_iter().zip(counts) {
                writeln!(f, r#"{name}{{class="{class}"}} {count}"#)?;
            }
        }
        Ok(())
    }
}

/// Writes the `HELP` and `TYPE` lines of a metric, and returns its name.
fn write_header(
    f: &mut Formatter<'_>,
    (name, help): MetricDescription,
    kind: &str,
) -> Result<&'static str, fmt::Error> {
    writeln!(f, "# HELP {name} {help}\n# TYPE {name} {kind}")?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn text_before_a_connection_has_fewer_than_900_distinct_series_at_zero() {
        let text = Metrics::default().prometheus();
        let samples: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert!(samples.iter().all(|sample| sample.ends_with(" 0")), "{text}");
        assert_eq!(samples.iter().collect::<BTreeSet<_>>().len(), samples.len());
        assert!(samples.len() < 900, "{} series", samples.len());
        assert!(samples.contains(&"crewlet_store_connected 0"));
    }
}
