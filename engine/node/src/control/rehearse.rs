//! Asks every live node to build a revision and drop it, before the pointer moves.
//!
//! A node refuses only faults that it does not have already, so that a fix is never blocked by the fault that it cures. Uses
//! `apply` and the fleet's messages. Tests: `control/tests`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::presence::is_transient;
use coordproto::record::config::Origin;
use coordproto::record::kept::{EarlierActivation, KeptRecord};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::accept::accept;
use super::activate::{ActivateError, seal_document};
use super::apply::{Candidate, Failed};
use super::document::Content;
use super::{Control, Shared, tools};
use crate::api::config::Verdict;
use crate::plane::ask::json;
use crate::runtime::Applied;

const REHEARSE: &str = "config.rehearse";

/// The last version of a document that a node of any release is asked about, as in 0.2.0.
const REHEARSED_BY_ALL: u32 = 2;

/// How long the nodes have to answer about a small document.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// They get one more second for each of these bytes of JSON.
const BYTES_PER_SECOND: usize = 256 << 10;

/// Each answer starts that time again, for at most this much in all. All nodes build at once, and many may share a host.
const EXTENSION_MAX: Duration = Duration::from_secs(10);

/// The requests in a row of the question, a listing of the secrets, and the answer.
const REQUESTS: u32 = 6;

/// How many faults an answer names. An answer above the broker's limit would be lost.
const FAULTS_MAX: usize = 100;

impl Verdict {
    /// Whether the node can apply the revision.
    pub fn builds(&self) -> bool {
        *self == Verdict::Builds
    }
}

/// The answers of a fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rehearsal {
    /// One answer for each live node.
    pub nodes: BTreeMap<String, Verdict>,
}

/// What the answers mean together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every node can apply the revision.
    Passed,
    /// Some nodes cannot apply it.
    RefusedBySome,
    /// No node can apply it.
    RefusedByAll,
    /// No node refuses it, and some did not answer.
    Unknown,
}

impl Rehearsal {
    /// What the answers mean together.
    pub fn outcome(&self) -> Outcome {
        let refused = self.nodes.values().filter(|verdict| matches!(verdict, Verdict::Faults(_))).count();
        match refused {
            0 if self.nodes.values().all(Verdict::builds) => Outcome::Passed,
            0 => Outcome::Unknown,
            all if all == self.nodes.len() => Outcome::RefusedByAll,
            _ => Outcome::RefusedBySome,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Answer {
    node: String,
    verdict: Verdict,
}

/// A rehearsal, and the nodes that it leaves out.
pub(crate) struct Rehearsed {
    pub(crate) rehearsal: Rehearsal,
    /// The client nodes with an id of their own making that gave no answer. A pool loses such nodes every day.
    silent_clients: Vec<String>,
}

impl Rehearsed {
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let advice = "It has probably ended. If it runs, `crewlet fleet` shows whether it applies the document";
        self.silent_clients.iter().map(move |node| format!("the client node {node} did not answer. {advice}"))
    }
}

impl Control {
    /// Asks every live node whether it can apply a document. Nothing is written.
    ///
    /// A client node that has made its own id is left out if it does not answer.
    ///
    /// # Errors
    /// A document that breaks rules or that a live node would not read whole, or unknown when the live nodes cannot be listed.
    pub async fn rehearse(&self, document: &Value) -> Result<Rehearsal, ActivateError> {
        Ok(rehearse(self, document).await?.rehearsal)
    }
}

/// As [`Control::rehearse`], with the nodes that it leaves out.
pub(crate) async fn rehearse(Control(shared): &Control, document: &Value) -> Result<Rehearsed, ActivateError> {
    let company = accept(document)?;
    // An older node would ignore a new field, and report what it then misses.
    let version = coordproto::company::version(document);
    if version > REHEARSED_BY_ALL {
        shared.check_builds(version).await?;
    }
    let content = Content::new("", document);
    let body = seal_document(&shared.deps.keyring, &content)?;
    let within = answer_within(&content);
    drop(content);
    let env = &shared.deps.env;
    let node = shared.options.node.clone();
    let mut missing: BTreeSet<String> = match shared.deps.plane.live_nodes().await {
        Ok(live) => live.into_iter().collect(),
        Err(engine::Error::Unknown(unknown)) => return Err(unknown.into()),
        Err(error) => return Err(ActivateError::NotFound(error.to_string())),
    };
    missing.insert(node.clone());
    let within = shared.deps.plane.allow(within, REQUESTS);
    let now = env.wall();
    let origin = Origin { author: node, author_kind: "node".into(), source: "rehearsal".into(), created_at: now };
    let was = EarlierActivation { revision: "the rehearsed revision".into(), epoch: 0, activated_at: now, origin };
    let question = KeptRecord { was: was.clone(), body }.encode();
    let mut answers = shared.topic(REHEARSE).ask_all(question, within).await?;
    // This node has read the document already. A second read would double the memory of an apply.
    let own = async { shared.judge(shared.build_company(&was, company, &mut Vec::new()).await).await };
    let mut own = Box::pin(own);
    let own_id = &shared.options.node;
    let latest = answers.by + EXTENSION_MAX;
    let mut nodes = BTreeMap::new();
    while !missing.is_empty() {
        let answer = tokio::select! {
            biased;
            verdict = &mut own, if missing.contains(own_id) => Some(Answer { node: own_id.clone(), verdict }),
            answer = answers.next() => answer,
        };
        let Some(Answer { node, verdict }) = answer else { break };
        answers.by = latest.min(env.now() + within);
        missing.remove(&node);
        nodes.insert(node, verdict);
    }
    nodes.extend(missing.take(own_id).map(|node| (node, too_slow())));
    let (silent_clients, missing): (Vec<_>, Vec<_>) = missing.into_iter().partition(|node| is_transient(node));
    let silent = format!("no answer within {} s", within.as_secs());
    nodes.extend(missing.into_iter().map(|node| (node, Verdict::Unknown(silent.clone()))));
    Ok(Rehearsed { rehearsal: Rehearsal { nodes }, silent_clients })
}

impl Shared {
    /// Builds what other nodes ask for, and drops it.
    pub(super) async fn answer_rehearsals(&self) {
        let answer = |question: bytes::Bytes| async move {
            let verdict = match KeptRecord::decode(&question) {
                Ok(record) if record.was.origin.author == self.options.node => return None,
                Ok(record) => self.try_build(record).await,
                Err(cause) => Verdict::Unknown(format!("the question is of another build: {cause}")),
            };
            Some(json(&Answer { node: self.options.node.clone(), verdict }))
        };
        self.topic(REHEARSE).serve(answer, |unknown| tracing::debug!(%unknown, "rehearsal_not_answered")).await;
    }

    async fn try_build(&self, KeptRecord { was, body }: KeptRecord) -> Verdict {
        let content = match Content::open(&self.deps.keyring, &body) {
            Ok(content) => content,
            Err(error) => return Verdict::Faults(vec![error.to_string()]),
        };
        let by = self.deps.env.now() + answer_within(&content) + EXTENSION_MAX;
        let verdict = async { self.judge(self.build(&Candidate { was, content }, &mut Vec::new()).await).await };
        self.deps.env.within(by, Box::pin(verdict)).await.unwrap_or_else(|_| too_slow())
    }

    /// The faults of a build that are new on this node.
    async fn judge(&self, built: Result<Arc<Applied>, Failed>) -> Verdict {
        let (mut faults, present) = match built {
            Ok(next) if self.options.starts_servers => {
                let present = match self.deps.runtime.current() {
                    Some(current) => tools::faults(&current).await,
                    None => Vec::new(),
                };
                (tools::faults(&next).await, present)
            }
            Ok(_dropped) => return Verdict::Builds,
            Err(Failed::Undecided(unknown)) => return Verdict::Unknown(unknown.to_string()),
            Err(Failed::Refused(refusal)) => (refusal.faults, self.state.lock().faults.clone()),
        };
        let present: BTreeSet<&str> = present.iter().map(|fault| subject(fault)).collect();
        faults.retain(|fault| !present.contains(subject(fault)));
        if faults.len() > FAULTS_MAX {
            let more = faults.drain(FAULTS_MAX..).len();
            faults.push(format!("{more} more faults are not shown"));
        }
        if faults.is_empty() { Verdict::Builds } else { Verdict::Faults(faults) }
    }
}

fn answer_within(content: &Content) -> Duration {
    ANSWER_WITHIN + Duration::from_secs((content.text.len() / BYTES_PER_SECOND) as u64)
}

fn too_slow() -> Verdict {
    Verdict::Unknown("the build takes too long".to_owned())
}

/// What two faults have to share to be the same. A variable without a value is one fault, however many places use it.
fn subject(fault: &str) -> &str {
    match fault.split_once('}') {
        Some((variable, _)) if fault.starts_with("${") => variable,
        _ => fault,
    }
}
