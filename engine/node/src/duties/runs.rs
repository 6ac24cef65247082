//! The history of the schedules' messages. The scheduler's duty moves, so a question gathers the rows of every live node.
//!
//! A client node's database ends with its process, so the data nodes keep a copy of its rows.
//! Uses [`crewlet_state::database`] and the fleet's broadcast. Tests: in this file, and `engine/node/tests/node/together/roles.rs`.

use std::collections::BTreeSet;
use std::time::Duration;

use coordproto::record::hints::is_transient;
use crewlet_state::database::{Database, DatabaseError, ScheduledRun};
use crewlet_state::fleet_store::FleetStore;
use crewlet_state::fleet_store::ask::{Topic, json};
use engine::broadcast::Broadcast;
use engine::env::Env;
use nodeproto::runs::{Answer, COPIES_SUBJECT, Question, Run, SUBJECT};

/// How long the other nodes may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// Stands between the id of a copied row and the node that sent the message. No seat or schedule has a space in its name.
const SENT_BY: &str = " by ";

/// The runs of some nodes.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    /// The newest first.
    pub(crate) runs: Vec<Run>,
    /// The nodes whose histories were read.
    pub(crate) nodes: BTreeSet<String>,
    /// The client nodes with an id of their own making that gave no answer. Only the data nodes' copies have their runs.
    pub(crate) silent: Vec<String>,
}

/// Why the runs are not known.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("no live node has the id {0}")]
    NoSuchNode(String),
    #[error("the runs of these live nodes are unknown: {}", Vec::from_iter(.0.iter().cloned()).join(", "))]
    Unanswered(BTreeSet<String>),
    #[error(transparent)]
    Fleet(#[from] engine::Error),
    #[error(transparent)]
    Database(#[from] DatabaseError),
}

/// The id of a schedule's message in its seat's inbox.
pub(crate) fn delivery_id(schedule: &str, due_at: jiff::Timestamp) -> String {
    format!("{schedule}@{due_at}")
}

/// The newest runs of all live nodes, or of the node `only`. One missing answer makes the result unknown, except
/// that of a client node which never returns.
pub(crate) async fn gather(
    env: &Env,
    fleet_store: &FleetStore,
    local: &Database,
    question: &Question,
    only: Option<&str>,
) -> Result<Gathered, Error> {
    let own = fleet_store.node();
    let mut all = Gathered::default();
    let mut missing = BTreeSet::new();
    // A node tells its own history also while the store is away.
    if only != Some(own) {
        let live = fleet_store.nodes().await?;
        if let Some(node) = only.filter(|node| !live.contains_key(*node)) {
            return Err(Error::NoSuchNode(node.to_owned()));
        }
        missing.extend(live.into_keys().filter(|id| id != own && only.is_none_or(|only| only == id)));
    }
    if only.is_none_or(|only| only == own) {
        all.runs = read(local, own, question).await?;
        all.nodes.insert(own.to_owned());
    }
    if !missing.is_empty() {
        let asked = Topic(env, fleet_store.broadcast(), SUBJECT).ask_all(json(question), ANSWER_WITHIN);
        let mut answers = asked.await.map_err(engine::Error::from)?;
        while !missing.is_empty() {
            let Some(answer) = answers.next().await else { break };
            if let Answer { node, runs: Some(runs), .. } = answer
                && missing.remove(&node)
            {
                all.runs.extend(runs);
                all.nodes.insert(node);
            }
        }
    }
    all.silent.extend(missing.extract_if(.., |node| only.is_none() && is_transient(node)));
    if !missing.is_empty() {
        return Err(Error::Unanswered(missing));
    }
    let mut seen = BTreeSet::new();
    all.runs.retain(|run| seen.insert((run.node.clone(), run.seat.clone(), run.delivery.clone())));
    all.runs.sort_by_key(|run| std::cmp::Reverse(run.fired_at));
    all.runs.truncate(question.limit as usize);
    Ok(all)
}

/// Answers the questions of other nodes. Every node does, because it may have had the role `workers` earlier.
pub(crate) async fn answer(env: Env, broadcast: Broadcast, local: Database, node: String) {
    let local = &local;
    let node = &node;
    let answer = |question: bytes::Bytes| async move {
        let mut answer = Answer::default();
        answer.node.clone_from(node);
        match read(local, node, &serde_json::from_slice(&question).ok()?).await {
            Ok(runs) => answer.runs = Some(runs),
            Err(error) => tracing::debug!(%error, "scheduled_runs_not_answered"),
        }
        Some(json(&answer))
    };
    let not_sent = |error| tracing::debug!(%error, "scheduled_runs_not_answered");
    Topic(&env, &broadcast, SUBJECT).serve(answer, not_sent).await;
}

/// Sends a row of this node to the data nodes.
pub(super) async fn send_copy(fleet_store: &FleetStore, row: ScheduledRun) {
    let run = run_of(row, fleet_store.node());
    if let Err(error) = fleet_store.broadcast().send(COPIES_SUBJECT, json(&run)).await {
        tracing::warn!(fire = run.delivery, %error, "scheduled_run_not_recorded");
    }
}

/// Stores the rows that other nodes send. It runs on nodes with the role `data`.
pub(crate) async fn keep_copies(env: Env, broadcast: Broadcast, local: Database, own: String) {
    let mut copies = Topic(&env, &broadcast, COPIES_SUBJECT).listener().await;
    while let Some(copy) = copies.next().await {
        let Ok(Run { seat, schedule, delivery, due_at, fired_at, node, .. }) = serde_json::from_slice(&copy.payload)
        else {
            continue;
        };
        let row = ScheduledRun { id: format!("{seat}/{delivery}{SENT_BY}{node}"), schedule, seat, due_at, fired_at };
        if node != own
            && let Err(error) = local.record_run(&row).await
        {
            tracing::warn!(fire = row.id, %error, "scheduled_run_not_recorded");
        }
    }
}

async fn read(local: &Database, node: &str, question: &Question) -> Result<Vec<Run>, DatabaseError> {
    Ok(local.select_runs(question.clone()).await?.into_iter().map(|row| run_of(row, node)).collect())
}

/// A row in the database of the node `keeper`.
fn run_of(ScheduledRun { id, schedule, seat, due_at, fired_at }: ScheduledRun, keeper: &str) -> Run {
    let mut run = Run::default();
    id.split_once(SENT_BY).map_or(keeper, |(_, sender)| sender).clone_into(&mut run.node);
    run.delivery = delivery_id(&schedule, due_at);
    run.seat = seat;
    run.schedule = schedule;
    run.due_at = due_at;
    run.fired_at = fired_at;
    run
}

#[cfg(test)]
mod tests {
    use engine::store::memory::MemoryStore;
    use engine::{coordination, tasks};
    use jiff::Timestamp;
    use serde_json::json;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn runs_of_all_live_nodes_are_merged_and_a_silent_node_makes_them_unknown() {
        let (env, dir) = (Env::seeded(1), tempfile::tempdir().unwrap());
        let (memory, at) = (MemoryStore::new(env.clone()), |second| Timestamp::from_second(second).unwrap());
        let start = async |name: &str, runs: &[(&str, &str, i64)]| {
            let (node, lease_ttl) = (Some(name.to_owned()), Duration::from_secs(3600));
            let options = coordination::CoordinationOptions { node, prefix: "t".to_owned(), replicas: 1, lease_ttl };
            let store = FleetStore::open(env.clone(), &memory.clone(), options).await.unwrap();
            let local = Database::open(&dir.path().join(name), env.clone()).await.unwrap();
            for (seat, schedule, second) in runs {
                let (id, seat, schedule) = (second.to_string(), (*seat).to_owned(), (*schedule).to_owned());
                let run = ScheduledRun { id, schedule, seat, due_at: at(0), fired_at: at(*second) };
                local.record_run(&run).await.unwrap();
            }
            (store.announce(json!({"roles": ["workers"]})).await.unwrap(), store, local)
        };
        let n1 = start("n1", &[("ada", "report", 1), ("bob", "report", 3)]).await;
        let n2 = start("n2", &[("ada", "report", 2), ("ada", "tidy", 4)]).await;
        let ask = async |only, change: &dyn Fn(&mut Question)| {
            let mut question = Question { limit: 10, ..Question::default() };
            change(&mut question);
            let all = gather(&env, &n1.1, &n1.2, &question, only).await.map_err(|error| error.to_string())?;
            let runs: Vec<_> =
                all.runs.iter().map(|run| format!("{}@{}", run.node, run.fired_at.as_second())).collect();
            Ok::<_, String>(runs.join(" "))
        };
        assert_eq!(ask(None, &|_| {}).await.unwrap_err(), "the runs of these live nodes are unknown: n2");
        assert_eq!(ask(Some("n1"), &|_| {}).await.unwrap(), "n1@3 n1@1");
        assert_eq!(ask(Some("n9"), &|_| {}).await.unwrap_err(), "no live node has the id n9");

        let _answering = tasks::spawn(answer(env.clone(), n2.1.broadcast().clone(), n2.2.clone(), "n2".to_owned()));
        env.sleep(Duration::from_secs(1)).await;
        assert_eq!(ask(None, &|_| {}).await.unwrap(), "n2@4 n1@3 n2@2 n1@1");
        assert_eq!(ask(Some("n2"), &|_| {}).await.unwrap(), "n2@4 n2@2");
        let page = |question: &mut Question| (question.before, question.limit) = (Some(at(4)), 2);
        assert_eq!(ask(None, &page).await.unwrap(), "n1@3 n2@2");
        let one =
            |question: &mut Question| (question.seat, question.schedule) = (Some("ada".into()), Some("report".into()));
        assert_eq!(ask(None, &one).await.unwrap(), "n2@2 n1@1");

        // This client node answers no question, like one that was killed.
        let id = coordproto::record::hints::transient_id("pool", 0);
        let client = start(&id, &[("eve", "report", 5)]).await;
        let _keeping = [(&n1, "n1"), (&n2, "n2")].map(|((_, fleet_store, local), name)| {
            tasks::spawn(keep_copies(env.clone(), fleet_store.broadcast().clone(), local.clone(), name.to_owned()))
        });
        env.sleep(Duration::from_secs(1)).await;
        send_copy(&client.1, client.2.runs(1).await.unwrap().remove(0)).await;
        let are_kept = async || n1.2.runs(9).await.unwrap().len() + n2.2.runs(9).await.unwrap().len() == 6;
        kit::Wait::new(&env, Duration::from_secs(60)).until("both keep a copy", are_kept).await;
        assert_eq!(ask(None, &|_| {}).await.unwrap(), format!("{id}@5 n2@4 n1@3 n2@2 n1@1"));
        assert!(ask(Some(&id), &|_| {}).await.is_err());
    }
}
