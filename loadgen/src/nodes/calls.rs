//! The tool calls of a run, as the MCP servers recorded them, and their checks against the outcomes.
//!
//! Uses [`crate::nodes::tool`]. Tests: `company/tests/calls.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use nodeproto::record::outcome::{CallResult, End, Outcome};

use super::account::{Account, Check};
use crate::nodes::tool::Entry;
use crate::support::units::count;

/// The calls so far.
#[derive(Default)]
pub(crate) struct Calls {
    /// The servers' file, and the incomplete line at its end.
    file: Option<(File, Vec<u8>)>,
    /// Each run of a call.
    begun: Vec<Entry>,
    /// The ids of the calls that ran to their end.
    ended: BTreeSet<String>,
    /// How many calls ran when each fault began.
    pub(crate) hit: Vec<(&'static str, usize)>,
}

impl Calls {
    /// Creates the file for the servers.
    pub(crate) fn create(path: &Path) -> io::Result<Calls> {
        Ok(Calls { file: Some((File::create_new(path)?, Vec::new())), ..Calls::default() })
    }

    /// Reads the new lines of the file.
    pub(crate) fn read(&mut self) -> io::Result<()> {
        let Some((file, rest)) = &mut self.file else { return Ok(()) };
        file.read_to_end(rest)?;
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let lines: Vec<u8> = rest.drain(..whole).collect();
        for entry in serde_json::Deserializer::from_slice(&lines).into_iter() {
            self.add(entry?);
        }
        Ok(())
    }

    pub(crate) fn add(&mut self, entry: Entry) {
        if entry.ended {
            self.ended.insert(entry.id);
        } else {
            self.begun.push(entry);
        }
    }

    /// How many calls have begun.
    pub(crate) fn begun(&self) -> usize {
        self.begun.len()
    }

    /// Each run of a call.
    pub(crate) fn runs(&self) -> &[Entry] {
        &self.begun
    }

    /// How many calls of these processes run, apart from the first `after` that began.
    pub(crate) fn running(&self, processes: &[String], after: usize) -> usize {
        let runs = |call: &&Entry| processes.contains(&call.process) && !self.ended.contains(&call.id);
        self.begun[after..].iter().filter(runs).count()
    }

    /// Compares the calls with what the model read, and with the outcomes of the deliveries.
    pub(crate) fn judge(&self, account: &Account, outcomes: &BTreeMap<usize, Outcome>) -> Vec<Check> {
        vec![self.hits(), self.twice(), self.unknown(account, outcomes), ended(account, outcomes)]
    }

    fn hits(&self) -> Check {
        let all: usize = self.hit.iter().map(|(_, calls)| calls).sum();
        let mut each = BTreeMap::<_, usize>::new();
        self.hit.iter().for_each(|(fault, calls)| *each.entry(fault).or_default() += calls);
        let each: Vec<String> = each.iter().map(|(fault, calls)| format!("{fault} {calls}")).collect();
        let detail = format!("the faults hit {all} turns during a tool call ({})", each.join(", "));
        Check { figure: Some(all as u64), ..Check::new("hit", usize::from(all == 0), detail) }
    }

    fn twice(&self) -> Check {
        let mut ids = BTreeSet::new();
        let mut steps = BTreeSet::new();
        let again = self.begun.iter().filter(|Entry { id, work, .. }| {
            let known = work.messages.iter().filter(|message| !steps.insert((**message, work.step))).count();
            !ids.insert(id) || known > 0
        });
        let case = |Entry { process, id, work, .. }: &Entry| {
            format!("{process} began {id}, which repeats step {} of the deliveries {:?}", work.step, work.messages)
        };
        let again: Vec<String> = again.map(case).collect();
        let detail = format!("{} tool calls, {} of them for the second time", count(self.begun() as u64), again.len());
        Check::of("calls", self.begun(), again, detail)
    }

    /// The model reads a result only from the journal. So a call whose result it did not read must be unknown.
    fn unknown(&self, account: &Account, outcomes: &BTreeMap<usize, Outcome>) -> Check {
        let mut unknown = BTreeSet::new();
        let mut misnamed = BTreeSet::new();
        for Entry { id, work, .. } in &self.begun {
            let has_result = self.ended.contains(id) && account.results.contains(id);
            if !has_result {
                unknown.insert(id);
            }
            let right = if has_result { CallResult::Ok } else { CallResult::Unknown };
            let names = |outcome: &Outcome| outcome.calls.iter().any(|call| call.id == *id && call.result == right);
            if !work.messages.iter().filter_map(|message| outcomes.get(message)).all(names) {
                misnamed.insert(id);
            }
        }
        let named = outcomes.values().flat_map(|outcome| &outcome.calls);
        let invented = named.filter(|call| call.result == CallResult::Ok && !self.ended.contains(&call.id));
        misnamed.extend(invented.map(|call| &call.id));
        let cases = misnamed.iter().map(|id| format!("the outcomes misname the call {id}")).collect();
        let unknown = unknown.len();
        let misnamed = misnamed.len();
        let detail =
            format!("{unknown} tool calls began and left no result, {misnamed} are wrong or missing in an outcome");
        Check::of("unknown", self.begun(), cases, detail)
    }
}

/// Checks that each accepted delivery has the outcome of a whole turn.
fn ended(account: &Account, outcomes: &BTreeMap<usize, Outcome>) -> Check {
    let accepted = account.deliveries.iter().enumerate().filter(|(_, delivery)| delivery.accepted);
    let ends: Vec<(usize, Option<End>)> =
        accepted.map(|(number, _)| (number, outcomes.get(&number).map(|outcome| outcome.end))).collect();
    let [done, none] = [Some(End::Done), None].map(|kind| ends.iter().filter(|(_, end)| *end == kind).count());
    let other = ends.len() - done - none;
    let detail = format!("{} deliveries have the outcome done, {other} another one, {none} none", count(done as u64));
    let case = |(number, end): &(usize, Option<End>)| {
        format!("{} has the outcome {}", account.describe(*number), end.map_or("none", |end| end.name()))
    };
    Check::of(
        "outcomes",
        ends.len(),
        ends.iter().filter(|(_, end)| *end != Some(End::Done)).map(case).collect(),
        detail,
    )
}
