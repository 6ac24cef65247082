//! The result in words.

use super::result::{Answer, Limit, LostBroker, Resource, Sizing, Step, StepVerdict};
use super::{Work, step};
use crate::results::report::Judged;
use crate::results::table::table;
use crate::support::units::{count, percent, time};

/// The answer as a sentence or two, with the figures between asterisks.
pub(super) fn sentence(sizing: &Sizing, work: Work) -> String {
    let Sizing { answer, seats, too_many, steps, .. } = sizing;
    let seats = seats.map(count).unwrap_or_default();
    let level = level(sizing, work);
    match answer {
        Answer::Carries => {
            format!("This cluster carries **{seats} seats**{level}{}.{}", lost(sizing), beyond(sizing))
        }
        Answer::AtLeast => {
            let why =
                if too_many.is_some() { "the generator was the limit" } else { "this is the largest size to try" };
            format!("This cluster carries **at least {seats} seats**{level}{}: {why}.", lost(sizing))
        }
        Answer::Fits => format!("**{seats} seats fit**{level}."),
        Answer::DoesNotFit => {
            let why = steps.iter().rfind(|step| step.verdict == StepVerdict::TooSlow).map(reason).unwrap_or_default();
            format!("**{} seats do not fit**{level}: {why}.", too_many.map(count).unwrap_or_default())
        }
        Answer::None => {
            let held = if seats.is_empty() { String::new() } else { format!(" {seats} seats held before.") };
            let why = match step::lasting_overload(steps) {
                Some(seats) => format!("the brokers did not recover from {} seats", count(seats)),
                None => disturbance(sizing),
            };
            format!("**No answer**: {why}.{held}")
        }
    }
}

/// The most steps with a row; the last ones matter most.
const STEPS: usize = 15;

/// The steps in a table, the notes, and the sentence at the end. `unanswered` has the renewals without an answer in each step.
pub(super) fn summary(sizing: &Sizing, unanswered: &[u64], unsettled: u64, notes: &[String], colour: bool) -> String {
    let of_a_core = |cpu: Option<f64>| cpu.map_or_else(|| "-".to_owned(), percent);
    let row = |(index, step): (usize, &Step)| {
        let brokers: Option<f64> = step.brokers.iter().map(|broker| broker.cpu_percent).sum();
        let [p50, p99] = [step.renew.p50_ns, step.renew.p99_ns].map(|ns| ns.map_or_else(|| "-".to_owned(), time));
        let verdict = if step.verdict == StepVerdict::Holds { "holds".to_owned() } else { reason(step) };
        let cores = of_a_core(brokers.filter(|_| !step.brokers.is_empty()));
        vec![
            count(step.seats),
            step.stage.name().replace('_', " "),
            p50,
            p99,
            unanswered.get(index).copied().map_or_else(|| "-".to_owned(), count),
            count(step.answers_per_second as u64),
            cores,
            verdict,
        ]
    };
    let room = STEPS.saturating_sub(notes.len());
    let rows = sizing.steps.iter().enumerate().skip(sizing.steps.len().saturating_sub(room)).map(row);
    let header = ["seats", "step", "renew p50", "p99", "no answer", "answers/s", "brokers' CPU", "result"];
    let steps = if sizing.steps.is_empty() { String::new() } else { table(header.iter(), rows) + "\n\n" };
    let mut facts: String = notes.iter().flat_map(|note| [note, "\n"]).collect();
    if let Some(ns) = sizing.before.synced_write_ns {
        facts.push_str(&format!("A synced write to the idle disk took {}.\n", time(ns)));
    }
    if unsettled > 0 {
        facts.push_str(&format!("Operations or final checks without an answer: {}.\n", count(unsettled)));
    }
    // Bold on a terminal, plain elsewhere.
    let mut sentence = String::new();
    for (index, part) in sizing.sentence.split("**").enumerate() {
        let bold = colour && index % 2 == 1;
        sentence.push_str(&if bold { format!("\x1b[1m{part}\x1b[0m") } else { part.to_owned() });
    }
    format!("{steps}{facts}{sentence}\n")
}

fn level(sizing: &Sizing, work: Work) -> String {
    let words = |slo: &String| {
        let (asked, limit) = Judged::words_of(slo);
        format!("{asked} {limit}")
    };
    let levels: Vec<String> = sizing.slos.iter().map(words).collect();
    format!("{} at {}", work.words(), levels.join(" and "))
}

fn lost(sizing: &Sizing) -> &'static str {
    match sizing.lost_broker.as_ref().map(LostBroker::fleet_survived) {
        Some(Some(true)) => ", also with one broker lost",
        Some(Some(false)) => ", but not with one broker lost",
        Some(None) => ", but the loss of a broker could not be measured",
        None => "",
    }
}

/// What happens above the size that was found.
fn beyond(sizing: &Sizing) -> String {
    let Some(too_many) = sizing.too_many else { return String::new() };
    let at = count(too_many);
    let full = match &sizing.limit {
        None => {
            let step = sizing.steps.iter().rfind(|step| step.seats == too_many && step.verdict == StepVerdict::TooSlow);
            return step.map(|step| format!(" At {at} {}.", reason(step))).unwrap_or_default();
        }
        Some(Limit { resource: Resource::Cores, .. }) => "the **cores** fill up".to_owned(),
        Some(Limit { resource: Resource::Disk, broker, leads_leases }) => {
            let of = broker.as_ref().map(|broker| format!(" of {broker}")).unwrap_or_default();
            format!("the **disk{of}**{} fills up", if *leads_leases { ", which leads `leases`," } else { "" })
        }
        Some(Limit { resource: Resource::CompanyBudget, .. }) => {
            "the **company's budget**, one record that every charge writes, fills up".to_owned()
        }
        Some(Limit { resource: Resource::Generator, .. }) => "the **generator** fills up".to_owned(),
    };
    format!(" At {at} {full} first.")
}

fn reason(step: &Step) -> String {
    step.why.join(", and ")
}

fn disturbance(sizing: &Sizing) -> String {
    let other = |cpu: Option<f64>| format!("other work took {:.0} % of a core", cpu.unwrap_or_default());
    match sizing.steps.last() {
        None if step::is_disturbed(sizing.before.other_cpu_percent, step::cores()) => {
            other(sizing.before.other_cpu_percent)
        }
        Some(step) if step.verdict == StepVerdict::Disturbed => other(step.other_cpu_percent),
        Some(step) if step.verdict == StepVerdict::Wrong => reason(step),
        Some(step) if step.verdict == StepVerdict::Unmeasured => {
            format!("{}, because {} seats gave too few answers", reason(step), count(step.seats))
        }
        _ => "the run ended early".to_owned(),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::result::{Before, Load, Stage};
    use super::super::step::tests::slow;
    use super::*;

    pub(in crate::scenarios::size) fn found() -> Sizing {
        let lost = LostBroker { name: "n1".into(), t_ns: 1, silence_ns: Some(1), lapsed: 0, holds: Some(true) };
        Sizing {
            sentence: String::new(),
            answer: Answer::Carries,
            seats: Some(12_000),
            too_many: Some(14_000),
            slos: vec!["renew.p99<50ms".to_owned()],
            load: Load::Mix,
            heartbeat_ns: 15_000_000_000,
            limit: Some(Limit { resource: Resource::Disk, broker: Some("n2".into()), leads_leases: true }),
            before: Before::default(),
            steps: vec![slow()],
            lost_broker: Some(lost),
        }
    }

    #[track_caller]
    fn says(expected: &str, change: impl FnOnce(&mut Sizing)) {
        let mut sizing = found();
        change(&mut sizing);
        let work = if sizing.load == Load::Heartbeats { Work::Heartbeats } else { Work::Nodes };
        assert_eq!(sentence(&sizing, work), expected);
    }

    #[test]
    fn a_size_found_is_one_sentence_with_its_limit() {
        let carries = "This cluster carries **12,000 seats** at renew p99 < 50 ms, also with one broker lost.";
        says(&format!("{carries} At 14,000 the **disk of n2**, which leads `leases`, fills up first."), |_| {});
        says(&format!("{carries} At 14,000 the **cores** fill up first."), |sizing| {
            sizing.limit = Some(Limit { resource: Resource::Cores, broker: None, leads_leases: false });
        });
        says(&format!("{carries} At 14,000 renew p99 was 81.0 ms."), |sizing| sizing.limit = None);
        says(
            "This cluster carries **12,000 seats** with heartbeats alone at renew p99 < 50 ms, but not with one broker lost.",
            |sizing| {
                sizing.load = Load::Heartbeats;
                sizing.too_many = None;
                sizing.lost_broker.iter_mut().for_each(|lost| lost.lapsed = 7);
            },
        );
    }

    #[test]
    fn summary_ends_with_the_sentence() {
        let mut sizing = found();
        sizing.sentence = sentence(&sizing, Work::Nodes);
        sizing.steps = vec![slow(); 40];
        let text = summary(&sizing, &Vec::from_iter(7_000..7_040), 0, &[], false);
        assert!(text.contains(" 7,039 ") && !text.contains(" 7,000 "), "{text}");
        assert!(text.lines().count() <= 20 && text.ends_with("\n\nThis cluster carries 12,000 seats at renew p99 < 50 ms, also with one broker lost. At 14,000 the disk of n2, which leads `leases`, fills up first.\n"), "{text}");
        assert!(text.contains("14,000") && text.contains("81.0 ms") && text.contains("60.0 %"), "{text}");
        assert!(summary(&sizing, &[], 0, &[], true).contains("\x1b[1m12,000 seats\x1b[0m"));
        sizing.before.synced_write_ns = Some(210_000);
        let text = summary(&sizing, &[], 3, &[], false);
        assert!(text.lines().count() <= 20 && text.contains(" took 210 us.\n") && text.contains(": 3.\n"), "{text}");
    }

    #[test]
    fn a_size_that_was_asked_about_fits_or_does_not() {
        says("**12,000 seats fit** at renew p99 < 50 ms.", |sizing| sizing.answer = Answer::Fits);
        says("**14,000 seats do not fit** at renew p99 < 50 ms: renew p99 was 81.0 ms.", |sizing| {
            sizing.answer = Answer::DoesNotFit;
        });
    }

    #[test]
    fn a_lower_bound_and_no_answer_say_why() {
        says(
            "This cluster carries **at least 12,000 seats** at renew p99 < 50 ms: the generator was the limit.",
            |sizing| (sizing.answer, sizing.lost_broker) = (Answer::AtLeast, None),
        );
        says("**No answer**: other work took 107 % of a core. 12,000 seats held before.", |sizing| {
            sizing.answer = Answer::None;
            let step =
                Step { verdict: StepVerdict::Disturbed, other_cpu_percent: Some(107.0), stage: Stage::Halve, ..slow() };
            sizing.steps.push(step);
        });
        says("**No answer**: the brokers did not recover from 20,000 seats. 12,000 seats held before.", |sizing| {
            sizing.answer = Answer::None;
            sizing.steps.extend([Step { seats: 20_000, ..slow() }, Step { answers_per_second: 3.0, ..slow() }]);
        });
        says("**No answer**: the run ended early.", |sizing| {
            sizing.answer = Answer::None;
            sizing.seats = None;
            sizing.steps = Vec::new();
        });
    }
}
