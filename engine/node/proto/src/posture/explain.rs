//! Says a decision in sentences, for the command line and the log.
//!
//! Uses the decision alone, so that any node can explain any other. Tests: `posture/tests.rs`.

use std::time::Duration;

use coordproto::record::status::{ApplyStatus, cut};

use super::{Decision, Grace, Next, Posture, Rule};

/// The longest error in a sentence, in bytes. The evidence has all of it.
const ERROR_BYTES_MAX: usize = 300;

impl Decision {
    /// What `node` does, why, and what happens next.
    ///
    /// `n2 is shed: epoch 41 failed twice (${JIRA} is not set), n1 has it. Third attempt in 9 s, then stuck.
    /// Set it, then `crewlet config reload`.`
    pub fn explain(&self, node: &str) -> String {
        let applied = self.evidence.applied.map_or_else(|| "no company".to_owned(), |epoch| format!("epoch {epoch}"));
        let epoch = self.evidence.epoch.unwrap_or_default();
        let next = self.next_step();
        match self.rule {
            Rule::Converged => format!("{node} serves {applied}, the current one."),
            Rule::NothingActivated => format!("{node} serves {applied}: no revision was activated yet."),
            Rule::Unreadable if self.posture.admits_work() => {
                format!("{node} serves {applied}: the control plane cannot be read. {next}")
            }
            Rule::Unreadable => {
                format!("{node} stays {}: the control plane cannot be read. {next}", self.posture)
            }
            Rule::Propagating => format!("{node} waits: {}. {next}", self.cause(epoch)),
            Rule::PeerApplied | Rule::AttemptsSpent => {
                let cause = self.cause(epoch);
                let appliers = self.appliers();
                format!("{node} is {}: {cause}, {appliers}. {next}{}", self.posture, self.remedy())
            }
            Rule::AppliedNowhere => {
                let cause = self.cause(epoch);
                let remedy = self.remedy();
                format!("{node} is isolated: {cause}, no node has it. It serves {applied}. {next}{remedy}")
            }
            Rule::NoEvidence => {
                format!("{node} waits: {}, and no node has reported epoch {epoch}. {next}", self.cause(epoch))
            }
        }
    }

    /// What keeps the node from the epoch.
    fn cause(&self, epoch: u64) -> String {
        let evidence = &self.evidence;
        if let Some(last) = evidence.failures.last() {
            let times = match evidence.failures.len() {
                1 => "once".to_owned(),
                2 => "twice".to_owned(),
                more => format!("{more} times"),
            };
            return format!("epoch {epoch} failed {times} ({})", cut(&last.error, ERROR_BYTES_MAX));
        }
        if let Some(running) = evidence.running {
            let next = if running.epoch == epoch { String::new() } else { format!(", and epoch {epoch} is next") };
            return format!("it has been applying epoch {} for {}{next}", running.epoch, whole_seconds(running.age));
        }
        let failed = self.reporters(|status| status != ApplyStatus::Ok);
        match &failed[..] {
            [first, ..] if self.rule == Rule::AppliedNowhere => format!("epoch {epoch} failed on {first}"),
            _ => format!("it saw epoch {epoch} {} ago", whole_seconds(evidence.late)),
        }
    }

    /// What an operator can do about the last failure.
    fn remedy(&self) -> &'static str {
        match self.evidence.failures.last() {
            Some(last) if last.error.contains("} is not set") => " Set it, then `crewlet config reload`.",
            _ => "",
        }
    }

    fn reporters(&self, having: impl Fn(ApplyStatus) -> bool) -> Vec<&str> {
        let reports = self.evidence.reports.iter().flatten().filter(|report| having(report.status));
        let mut nodes: Vec<&str> = reports.map(|report| report.node.as_str()).collect();
        nodes.sort_unstable();
        nodes
    }

    /// The peers that applied the epoch.
    fn appliers(&self) -> String {
        match &self.reporters(|status| status == ApplyStatus::Ok)[..] {
            [] => "a peer has it".to_owned(),
            [one] => format!("{one} has it"),
            [one, other] => format!("{one} and {other} have it"),
            [one, rest @ ..] => format!("{one} and {} others have it", rest.len()),
        }
    }

    fn next_step(&self) -> String {
        let then = |posture: Posture| match posture {
            same if same == self.posture => String::new(),
            other if self.posture == Posture::Wait => format!("; {other} if it fails"),
            other => format!(", then {other}"),
        };
        match self.next {
            Next::Poll { after } => format!("Next read in {}.", whole_seconds(after)),
            Next::Attempt { number, after, on_failure } => {
                format!("{} attempt in {}{}.", ordinal(number), whole_seconds(after), then(on_failure))
            }
            Next::End { on_grace: Some(Grace { after, posture }), .. } if posture != self.posture => {
                format!("If that takes {} more, it is {posture}.", whole_seconds(after))
            }
            Next::End { on_failure: Some(on_failure), .. } => {
                let number = self.evidence.failures.len() + 1;
                format!("{} attempt is running{}.", ordinal(number), then(on_failure))
            }
            Next::End { .. } => "The next step follows when that apply ends.".to_owned(),
            Next::Activation => "It waits for the next activation.".to_owned(),
        }
    }
}

fn ordinal(number: usize) -> String {
    match number {
        1 => "First".to_owned(),
        2 => "Second".to_owned(),
        3 => "Third".to_owned(),
        more => format!("{more}th"),
    }
}

/// Rounded up, so that "0 s" means now.
fn whole_seconds(duration: Duration) -> String {
    format!("{} s", duration.as_millis().div_ceil(1000))
}
