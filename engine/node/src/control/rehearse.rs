//! A rehearsal: before the pointer moves, every live node builds the new company and drops it.
//!
//! Whether a document applies depends on each node's variables, keys and programs, so one node cannot check it for the
//! others. A node refuses only faults that it does not have already. Otherwise an existing fault would block every
//! change, even one that fixes another fault.
//!
//! Uses `apply` and the fleet's broadcast. Tests: `control/tests/rehearsal.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coordproto::record::config::RevisionOrigin;
use coordproto::record::hints::is_transient;
use crewlet_state::applied::Applied;
use crewlet_state::fleet_store::ask::json;
use nodeproto::api::config::Verdict;
use nodeproto::record::kept::{EarlierActivation, KeptRecord};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::accept::accept;
use super::activate::{ActivateError, seal_document};
use super::apply::{ApplyError, Candidate};
use super::document::Content;
use super::{Control, SharedControl, tools};

const REHEARSAL_SUBJECT: &str = "config.rehearse";

/// How long the nodes have to answer about a small document.
const REPLY_TIMEOUT_MIN: Duration = Duration::from_secs(2);

/// The nodes get one more second to answer for each 256 KiB of JSON.
const BUILD_BYTES_PER_SECOND: usize = 256 << 10;

/// Each reply restarts the timeout, because many nodes may build on one host at once. This limits the total extension.
const EXTENSION_MAX: Duration = Duration::from_secs(10);

/// The round trips that the timeout allows in total for the question, the listing of the secrets, and the reply.
const ROUND_TRIPS: u32 = 6;

/// How many faults an answer names. An answer above the broker's limit would be lost.
const FAULTS_MAX: usize = 100;

/// The answers of a fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rehearsal {
    /// One answer for each live node.
    pub nodes: BTreeMap<String, Verdict>,
}

/// What the answers mean together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Every node answered, and found no new fault.
    Passed,
    /// Some nodes cannot apply it.
    RefusedBySome,
    /// No node can apply it.
    RefusedByAll,
    /// No node refuses it, and some did not answer or could not decide.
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
struct RehearsalReply {
    node: String,
    verdict: Verdict,
}

/// A rehearsal, and the nodes that it leaves out.
#[derive(Debug)]
pub(crate) struct Rehearsed {
    pub(crate) rehearsal: Rehearsal,
    /// The client nodes with a generated id that did not reply.
    /// They block nothing, because a pool loses such nodes every day.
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
    /// A document that breaks rules or that a live node would not read whole,
    /// or unknown when the live nodes cannot be listed.
    pub(crate) async fn rehearse(&self, document: &Value) -> Result<Rehearsed, ActivateError> {
        let shared = &self.0;
        let company = accept(document)?;
        // An older node would ignore a new field, and report what it then misses.
        shared.check_builds(nodeproto::company::version(document)).await?;
        let content = Content::new("", document);
        let body = seal_document(&shared.deps.keyring, &content)?;
        let within = reply_timeout(&content);
        drop(content);

        let env = &shared.deps.env;
        let node = shared.options.node.clone();
        let live = shared.deps.fleet_store.live_nodes().await.map_err(ActivateError::of_listing)?;
        let mut pending: BTreeSet<String> = live.into_iter().collect();
        pending.insert(node.clone());
        let within = shared.deps.fleet_store.allow_for_distance(within, ROUND_TRIPS);
        let now = env.wall();
        let origin =
            RevisionOrigin { author: node, author_kind: "node".into(), source: "rehearsal".into(), created_at: now };
        let was = EarlierActivation { revision: "the rehearsed revision".into(), epoch: 0, activated_at: now, origin };
        let question = KeptRecord { was: was.clone(), body }.encode();

        let mut answers = shared.topic(REHEARSAL_SUBJECT).ask_all(question, within).await?;
        // This node builds from the company that it has parsed above. Parsing its own question would double the memory.
        let own_verdict = async { shared.verdict_of(shared.build_company(&was, company, &mut Vec::new()).await).await };
        let mut own_verdict = Box::pin(own_verdict);
        let own_id = &shared.options.node;
        let last_deadline = answers.by + EXTENSION_MAX;
        let mut nodes = BTreeMap::new();
        while !pending.is_empty() {
            let answer = tokio::select! {
                biased;
                verdict = &mut own_verdict, if pending.contains(own_id) => Some(RehearsalReply { node: own_id.clone(), verdict }),
                answer = answers.next() => answer,
            };
            let Some(RehearsalReply { node, verdict }) = answer else { break };
            answers.by = last_deadline.min(env.now() + within);
            pending.remove(&node);
            nodes.insert(node, verdict);
        }

        nodes.extend(pending.take(own_id).map(|node| (node, too_slow())));
        let (silent_clients, pending): (Vec<_>, Vec<_>) = pending.into_iter().partition(|node| is_transient(node));
        let silent = format!("no answer within {} s", within.as_secs());
        nodes.extend(pending.into_iter().map(|node| (node, Verdict::Unknown(silent.clone()))));
        Ok(Rehearsed { rehearsal: Rehearsal { nodes }, silent_clients })
    }
}

impl SharedControl {
    /// Builds what other nodes ask for, and drops it.
    pub(super) async fn answer_rehearsals(&self) {
        let answer = |question: bytes::Bytes| async move {
            let verdict = match KeptRecord::decode(&question) {
                Ok(record) if record.was.origin.author == self.options.node => return None,
                Ok(record) => self.rehearse_for_peer(record).await,
                Err(cause) => Verdict::Unknown(format!("the question is of another build: {cause}")),
            };
            Some(json(&RehearsalReply { node: self.options.node.clone(), verdict }))
        };
        self.topic(REHEARSAL_SUBJECT)
            .serve(answer, |unknown| tracing::debug!(%unknown, "rehearsal_not_answered"))
            .await;
    }

    async fn rehearse_for_peer(&self, KeptRecord { was, body }: KeptRecord) -> Verdict {
        let content = match Content::open(&self.deps.keyring, &body) {
            Ok(content) => content,
            Err(error) => return Verdict::Faults(vec![error.to_string()]),
        };
        let by = self.deps.env.now() + reply_timeout(&content) + EXTENSION_MAX;
        let verdict = async { self.verdict_of(self.build(&Candidate { was, content }, &mut Vec::new()).await).await };
        self.deps.env.within(by, Box::pin(verdict)).await.unwrap_or_else(|_| too_slow())
    }

    /// This node's verdict on a build. It counts only the faults that the node does not have already.
    async fn verdict_of(&self, built: Result<Arc<Applied>, ApplyError>) -> Verdict {
        let (mut faults, known_faults) = match built {
            Ok(next) if self.options.starts_servers => {
                let known_faults = match self.deps.runtime.current() {
                    Some(current) => tools::faults(&current).await,
                    None => Vec::new(),
                };
                (tools::faults(&next).await, known_faults)
            }
            Ok(_dropped) => return Verdict::Builds,
            Err(ApplyError::Undecided(unknown)) => return Verdict::Unknown(unknown.to_string()),
            Err(ApplyError::Refused(refusal)) => (refusal.faults, self.state.lock().faults.clone()),
        };
        let known_faults: BTreeSet<&str> = known_faults.iter().map(|fault| fault_identity(fault)).collect();
        faults.retain(|fault| !known_faults.contains(fault_identity(fault)));
        if faults.len() > FAULTS_MAX {
            let more = faults.drain(FAULTS_MAX..).len();
            faults.push(format!("{more} more faults are not shown"));
        }
        if faults.is_empty() { Verdict::Builds } else { Verdict::Faults(faults) }
    }
}

fn reply_timeout(content: &Content) -> Duration {
    REPLY_TIMEOUT_MIN + Duration::from_secs((content.text.len() / BUILD_BYTES_PER_SECOND) as u64)
}

fn too_slow() -> Verdict {
    Verdict::Unknown("the build takes too long".to_owned())
}

/// The part of a fault's text by which faults are compared. For an unset variable that is its name, without its uses.
fn fault_identity(fault: &str) -> &str {
    match fault.split_once('}') {
        Some((variable, _)) if fault.starts_with("${") => variable,
        _ => fault,
    }
}
