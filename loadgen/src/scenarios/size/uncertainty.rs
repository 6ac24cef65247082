//! How sure an answer is: the range that contains the limit, and why it is that wide.
//!
//! Uses the steps with their [`Evidence`]. Tests: at the end of this file.

use serde::Serialize;

use super::noise::{self, Noise};
use super::result::{Answer, Sizing, Stage, Step, StepVerdict};
use crate::support::units::{count, plural};

/// What supports the verdict of a step. The report has one for each step, under `params.evidence`.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Evidence {
    pub(super) is_clear: bool,
    /// How long a step that held would at least need to be clear.
    #[serde(skip)]
    pub(super) minutes_needed: Option<u64>,
    /// See [`super::tail::Tail::is_close`].
    #[serde(skip)]
    pub(super) is_close: bool,
    /// See [`super::tail::Tail::misses_repeatedly`].
    #[serde(skip)]
    pub(super) misses_repeatedly: bool,
    /// Renewals without a yes or a no, which the step's latencies leave out.
    pub(super) renew_unanswered: u64,
    #[serde(flatten)]
    pub(super) noise: Noise,
}

fn sizes(sizing: &Sizing, verdict: StepVerdict) -> impl Iterator<Item = u64> {
    let steps = sizing.steps.iter().filter(move |step| step.stage != Stage::BrokerLost && step.verdict == verdict);
    steps.map(|step| step.seats)
}

fn contradiction(sizing: &Sizing) -> Option<String> {
    let missed = sizes(sizing, StepVerdict::TooSlow).min()?;
    let held = sizes(sizing, StepVerdict::Holds).max().filter(|held| *held >= missed)?;
    Some(format!(" Steps disagree: {} seats held in one, and {} missed in another.", count(held), count(missed)))
}

/// What follows the answer.
pub(super) fn sentence(sizing: &Sizing, range: Option<[u64; 2]>, evidence: &[Evidence]) -> String {
    let steps = || sizing.steps.iter().zip(evidence);
    let mut text = String::new();
    if let Some([least, most]) = range.map(|range| range.map(count)) {
        text += &format!(" The limit is between **{least} and {most} seats**.");
    }
    text.extend(contradiction(sizing));
    // A size can hold although a few renewals got no answer.
    let held = steps().rfind(|(step, _)| Some(step.seats) == sizing.seats && step.stage != Stage::BrokerLost);
    if let Some((step, evidence)) = held.filter(|(_, evidence)| evidence.renew_unanswered > 0) {
        let renewals = plural(evidence.renew_unanswered, "renewal", "renewals");
        text += &format!(" At {} seats, {renewals} got no answer.", count(step.seats));
    }
    let proof = steps().rfind(|(step, _)| step.stage == Stage::Prove).filter(|_| sizing.answer != Answer::None);
    if let Some((step, evidence)) = proof.filter(|(_, evidence)| !evidence.is_clear) {
        let least = evidence.minutes_needed.map(|minutes| format!(" to {minutes}m or more")).unwrap_or_default();
        let seats = count(step.seats);
        text += &format!(
            " The verdict on {seats} seats has too few independent samples to be clear: raise --proof-time{least}."
        );
    }
    let after_loss = || steps().filter(|(step, _)| step.stage == Stage::BrokerLost);
    let missed = after_loss().filter(|(step, _)| step.verdict == StepVerdict::TooSlow).count();
    if missed > 0 && after_loss().next_back().is_some_and(|(_, evidence)| !evidence.is_clear) {
        text += &format!(
            " With one broker lost the verdict is not clear: {missed} of {} tries missed.",
            after_loss().count()
        );
    }
    let has_decided = |step: &Step| {
        step.verdict != StepVerdict::Holds || step.stage != Stage::BrokerLost && Some(step.seats) >= sizing.seats
    };
    text + &noise::sentence(&Vec::from_iter(steps().filter(|(step, _)| has_decided(step)).map(|(_, of)| &of.noise)))
}

#[cfg(test)]
mod tests {
    use super::super::sentence::tests::found;
    use super::super::step::tests::slow;
    use super::*;

    fn words(answer: Answer, is_clear: bool, steps: &[(u64, bool)]) -> String {
        let step = |&(seats, holds): &(u64, bool)| {
            let verdict = if holds { StepVerdict::Holds } else { StepVerdict::TooSlow };
            Step { seats, verdict, stage: Stage::Prove, ..slow() }
        };
        let sizing = Sizing { answer, seats: Some(8_000), steps: steps.iter().map(step).collect(), ..found() };
        sentence(
            &sizing,
            (answer == Answer::Carries).then_some([8_000, 16_000]),
            &vec![Evidence { is_clear, ..Evidence::default() }; steps.len()],
        )
    }

    #[test]
    fn steps_that_disagree_are_named() {
        let agreed = [(16_000, false), (8_700, false), (8_000, true)];
        assert_eq!(words(Answer::Carries, true, &agreed), " The limit is between **8,000 and 16,000 seats**.");
        assert_eq!(
            words(Answer::Carries, true, &[&[(15_600, true)], &agreed[..]].concat()),
            " The limit is between **8,000 and 16,000 seats**. Steps disagree: 15,600 seats held in one, and 8,700 missed in another."
        );
    }

    #[test]
    fn misses_after_the_loss_of_a_broker_are_named() {
        let steps = [StepVerdict::TooSlow, StepVerdict::Holds].map(|verdict| Step {
            verdict,
            stage: Stage::BrokerLost,
            ..slow()
        });
        let text =
            sentence(&Sizing { steps: steps.into(), ..found() }, None, &[Evidence::default(), Evidence::default()]);
        assert_eq!(text, " With one broker lost the verdict is not clear: 1 of 2 tries missed.");
    }

    #[test]
    fn size_that_held_states_its_unanswered_renewals() {
        let steps = vec![Step { seats: 12_000, verdict: StepVerdict::Holds, stage: Stage::Prove, ..slow() }];
        let evidence = Evidence { is_clear: true, renew_unanswered: 7, ..Evidence::default() };
        let text = sentence(&Sizing { steps, ..found() }, None, &[evidence]);
        assert_eq!(text, " At 12,000 seats, 7 renewals got no answer.");
    }

    #[test]
    fn unclear_verdict_names_the_flag_for_more_samples() {
        assert_eq!(words(Answer::Fits, true, &[(8_000, true)]), "");
        assert!(words(Answer::Fits, false, &[(8_000, true)]).ends_with("to be clear: raise --proof-time."));
    }
}
