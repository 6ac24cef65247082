//! Runs the search as a scenario: starts the fleet of the chosen load, and hands the result to the report.
//!
//! Uses [`Size`]. Tests: `loadgen/tests/scenarios/size.rs`.

use std::sync::Arc;

use coordproto::answer::BadArgument;
use engine::store::nats::NatsStore;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::fleet::Fleet;
use super::load::{OPS_OF_NODES, Work};
use super::{Answer, Brokers, LostBroker, PROOF, SEATS_MOST, Size, SizeArgs, Stage, notes, sentence};
#[cfg(feature = "rollout")]
use super::{nodes, turns_by_default};
use crate::harness::members::Members;
use crate::harness::run::Run;
use crate::harness::scenario::Scenario;
use crate::harness::target::{Target, Unavailable};
use crate::results::report::{Fault, Judged, Report};
use crate::results::slo::Slo;
use crate::results::table::Style;
use crate::scenarios::mix::{self, Mix};
use crate::support::console::say;
use crate::support::duration;
use crate::support::exit::Exit;

/// The most real nodes, unless `--nodes` says otherwise. Each keeps the whole company in this process.
#[cfg(feature = "rollout")]
const NODES_MOST: usize = 100;

impl Size {
    /// Searches with real nodes.
    #[cfg(feature = "rollout")]
    async fn on_nodes(&self, target: &Target, brokers: Option<Brokers<'_>>) -> Result<Answer, Unavailable> {
        let SizeArgs { seats, nodes, heartbeat, turns, .. } = self.args;
        let nodes = nodes.unwrap_or_else(|| mix::nodes(seats.unwrap_or(SEATS_MOST)).min(NODES_MOST));
        let options = nodes::Options { nodes, heartbeat, turns: turns.unwrap_or_else(turns_by_default) };
        let brokers = brokers.map(|brokers| Brokers { prefix: nodes::PREFIX, ..brokers });
        self.run.enter("start");
        self.doing(format!("starting {nodes} nodes"));
        let search = async |fleet: &mut nodes::Nodes| {
            let answer = Box::pin(self.search(fleet, brokers.as_ref())).await;
            self.doing("stopping the nodes".to_owned());
            answer
        };
        Ok(nodes::with(&self.run, target, options, search).await?.unwrap_or(Answer::None))
    }

    /// Searches with a synthetic load.
    async fn simulated(
        &self,
        target: &Target,
        first: &NatsStore,
        brokers: Option<Brokers<'_>>,
    ) -> Result<Answer, Unavailable> {
        let open = async |client| if client == 0 { Ok(first.clone()) } else { target.store(client).await };
        let mut fleet = Fleet::new(&self.run, self.chosen().load(), self.args.heartbeat, open);
        fleet.turns = self.args.turns.unwrap_or(fleet.turns);
        let answer = Box::pin(self.search(&mut fleet, brokers.as_ref())).await;
        self.run.enter(crate::harness::run::DRAIN);
        self.doing("checking the seats and the company's records".to_owned());
        Box::pin(fleet.end()).await;
        answer
    }
}

impl Scenario for Size {
    const NAME: &'static str = "size";
    const CLIENTS: &'static str = "seats";
    const FILES: u64 = 2;

    type Args = SizeArgs;

    fn ops() -> Vec<&'static str> {
        let mut ops = Mix::ops();
        ops.extend(OPS_OF_NODES.into_iter().filter(|op| !Mix::ops().contains(op)));
        ops
    }

    fn clients(args: &SizeArgs) -> usize {
        mix::nodes(args.seats.unwrap_or(SEATS_MOST))
    }

    fn new(args: SizeArgs, run: Arc<Run>) -> Size {
        Size { run, args, slos: Vec::new(), state: Mutex::default() }
    }

    fn expect(&mut self, slos: &[Slo]) {
        self.slos = slos.to_vec();
    }

    async fn work(&self, target: &Target, first: &NatsStore) -> Result<(), Unavailable> {
        let least = self.window() * PROOF;
        if let Some(given) = self.args.proof_time.filter(|given| *given < least) {
            let rule = format!("a proof takes at least {}", duration::format(least));
            return Err(BadArgument::new("--proof-time", duration::format(given), rule).into());
        }
        let (work, obstacle) = Work::choose(self.args.load, target.members().is_some(), &self.slos)?;
        self.state.lock().work = Some(work);
        if let Some(obstacle) = obstacle {
            say(format_args!("loadgen: {obstacle}, so this run simulates the turns (--load mix)"));
        }
        work.void_flags(&self.args).for_each(crate::support::console::warn);
        let mut brokers = None;
        if let Some((members, system)) = target.members() {
            let asked = Members::connect(&self.run.env, system).await?;
            brokers = Some(Brokers { members, asked, prefix: &self.run.prefix });
        }
        self.look(brokers.is_some()).await;
        let answer = match work {
            #[cfg(feature = "rollout")]
            Work::Nodes => Box::pin(self.on_nodes(target, brokers)).await,
            _ => Box::pin(self.simulated(target, first, brokers)).await,
        };
        let now = self.run.env.now();
        if !self.run.is_over() && self.run.recorder.measured_from().is_none() {
            self.run.recorder.measure_only(&(now..now));
        }
        self.state.lock().answer = Some(answer?);
        Ok(())
    }

    fn results(&self) -> Vec<(&'static str, Value)> {
        let (resizes, range, evidence) = {
            let state = self.state.lock();
            (json!(state.resizes), json!(state.range()), json!(state.evidence))
        };
        vec![
            ("load", json!(self.chosen())),
            ("sizing", json!(self.sizing())),
            ("traffic", json!(self.run.traffic.rows())),
            ("resizes", resizes),
            ("range", range),
            ("evidence", evidence),
            ("log_events", json!(*crate::measure::events::COUNTS.lock())),
        ]
    }

    fn faults(&self) -> Vec<Fault> {
        let killed = |lost: &LostBroker| Fault {
            t_ns: lost.t_ns,
            kind: "kill".into(),
            server: lost.name.clone(),
            detail: "killed by the run".into(),
        };
        self.state.lock().lost_broker.iter().map(killed).collect()
    }

    fn progress(&self, _phase: &str) -> Option<String> {
        Some(self.state.lock().doing.clone())
    }

    fn slos(&self) -> Option<Vec<Judged>> {
        let state = self.state.lock();
        let proof = state.steps.iter().rfind(|step| step.stage == Stage::Prove).or_else(|| state.steps.last());
        Some(proof.map(|step| step.slos.clone()).unwrap_or_default())
    }

    fn exit(&self) -> Option<Exit> {
        let state = self.state.lock();
        Some(match state.answer? {
            _ if state.lost_broker.as_ref().and_then(LostBroker::fleet_survived) == Some(false) => Exit::Missed,
            Answer::Carries | Answer::AtLeast | Answer::Fits => Exit::Ok,
            Answer::DoesNotFit => Exit::Missed,
            Answer::None => Exit::Unavailable,
        })
    }

    fn summary(report: &Report, style: &Style) -> Option<String> {
        let sizing = report.params.get("sizing").cloned().and_then(|sizing| serde_json::from_value(sizing).ok())?;
        let notes = notes::lines(&report.params);
        let evidence = report.params.get("evidence").and_then(Value::as_array).into_iter().flatten();
        let unanswered: Vec<u64> = evidence.map_while(|step| step["renew_unanswered"].as_u64()).collect();
        Some(sentence::summary(&sizing, &unanswered, report.findings.anomalies.ops_unsettled, &notes, style.colour))
    }

    fn remarks(report: &Report) -> Vec<String> {
        let sentence = report.params.get("sizing").and_then(|sizing| sizing.get("sentence")).and_then(Value::as_str);
        sentence.map(|sentence| sentence.replace("**", "")).into_iter().chain(notes::lines(&report.params)).collect()
    }
}
