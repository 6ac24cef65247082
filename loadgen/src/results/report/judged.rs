//! Whether a run met a service level.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::support::units::{count, time};

/// The unit of a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// Nanoseconds.
    Ns,
    /// Broker requests.
    Requests,
    /// Operations.
    Operations,
    /// Percent of the scheduled operations.
    Percent,
}

/// The result for a service level.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/report.schema.json describes the fields")]
pub struct Judged {
    pub slo: String,
    pub measured: Option<f64>,
    pub unit: Unit,
    pub met: bool,
}

impl Judged {
    /// The measured value.
    pub(crate) fn figure(&self) -> String {
        match (self.measured, self.unit) {
            (None, _) => "not measured".to_owned(),
            (Some(ns), Unit::Ns) => time(ns as u64),
            (Some(requests), Unit::Requests) => format!("{requests:.3} requests"),
            (Some(number), Unit::Operations) => count(number as u64),
            (Some(share), Unit::Percent) => format!("{share:.4} %"),
        }
    }

    /// The result in words: `renew p99 was 81.0 ms`.
    pub(crate) fn in_words(&self) -> String {
        format!("{} was {}", Judged::words_of(&self.slo).0, self.figure())
    }

    /// The operation and the figure of a service level, and its limit: `renew p99` and `< 50 ms`.
    pub(crate) fn words_of(slo: &str) -> (String, String) {
        let (asked, bound) = slo.split_once('<').unwrap_or((slo, ""));
        let (sign, bound) = bound.strip_prefix('=').map_or(("<", bound), |bound| ("≤", bound));
        let unit = bound.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(bound.len());
        let (number, unit) = bound.split_at(unit);
        (asked.replacen('.', " ", 1), format!("{sign} {number} {unit}").trim_end().to_owned())
    }
}

impl fmt::Display for Judged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slo {}: {}: {}", self.slo, self.figure(), if self.met { "kept" } else { "MISSED" })
    }
}
