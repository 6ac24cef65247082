//! The kinds of anomalies, their counts, and the verdict.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How often each kind of anomaly happened. Every report contains every kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_docs, reason = "docs/measuring/report.md describes each kind")]
pub struct Anomalies {
    pub double_holders: u64,
    pub epochs_reused: u64,
    pub winners_told_not_held: u64,
    pub live_leases_lost: u64,
    pub memberships_short: u64,
    pub listing_short: u64,
    pub listing_double: u64,
    pub listing_old: u64,
    pub budget_miscounted: u64,
    pub budget_misjudged: u64,
    pub budget_overspent: u64,
    pub seats_not_held: u64,
    pub winners_doubled: u64,
    pub winners_missing: u64,
    pub records_wrong: u64,
    pub valve_wrong: u64,
    pub spend_off: u64,
    // Reports from before this count have none.
    #[serde(default)]
    pub rollout_wrong: u64,
    #[serde(default)]
    pub company_wrong: u64,
    pub copies_differ: u64,
    pub ops_unsettled: u64,
}

impl Anomalies {
    /// Every kind with its count, by its name in the report.
    pub fn each(&self) -> BTreeMap<String, u64> {
        let counts = serde_json::to_value(self).and_then(serde_json::from_value);
        counts.expect("every field is a count")
    }

    /// The sum of all counts.
    pub fn total(&self) -> u64 {
        self.each().values().sum()
    }

    /// The wrong answers: all anomalies except missing answers, which an overload also causes.
    pub(crate) fn wrong(&self) -> u64 {
        self.total() - self.ops_unsettled
    }
}

/// The anomalies of a run so far. Clones share them.
pub(crate) type Found = Arc<Mutex<Anomalies>>;

/// The verdict on a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// No anomaly.
    Ok,
    /// At least one anomaly.
    Failed,
}

/// The anomalies and their verdict. The verdict is computed from the anomalies; a file where the two disagree is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Claimed")]
pub struct Findings {
    pub(crate) verdict: Verdict,
    pub(crate) anomalies: Anomalies,
}

#[derive(Deserialize)]
struct Claimed {
    verdict: Verdict,
    anomalies: Anomalies,
}

impl From<Anomalies> for Findings {
    fn from(anomalies: Anomalies) -> Findings {
        Findings { verdict: if anomalies.total() == 0 { Verdict::Ok } else { Verdict::Failed }, anomalies }
    }
}

impl TryFrom<Claimed> for Findings {
    type Error = &'static str;

    fn try_from(claimed: Claimed) -> Result<Findings, &'static str> {
        let findings = Findings::from(claimed.anomalies);
        if findings.verdict == claimed.verdict { Ok(findings) } else { Err("the verdict contradicts the anomalies") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_single_anomaly_fails_the_run() {
        assert_eq!(Findings::from(Anomalies::default()).verdict, Verdict::Ok);
        for name in Anomalies::default().each().into_keys() {
            let mut counts = serde_json::to_value(Anomalies::default()).unwrap();
            counts[&name] = 1.into();
            let anomalies: Anomalies = serde_json::from_value(counts.clone()).unwrap();
            assert_eq!(Findings::from(anomalies).verdict, Verdict::Failed, "{name}");
            assert_eq!((anomalies.total(), anomalies.each()[&name]), (1, 1), "{name}");
            let contradiction = serde_json::json!({ "verdict": "ok", "anomalies": counts });
            assert!(serde_json::from_value::<Findings>(contradiction).is_err(), "{name}");
        }
    }
}
