//! What a fleet tells about its nodes: the roles that it lacks, what an apply rebuilt, and what the schedules sent.

use crewlet_state::database::{Database, ScheduledRun};
use engine::env::Env;
use kit::{Fleet, Node, ROUTED};
use rustix::process::Signal;
use serde_json::{Value, json};

async fn apply(node: &Node, company: &Value) {
    node.succeeds(&["config", "apply", "-", "--wait"], &company.to_string()).await;
}

fn missing_roles(health: &Value) -> Vec<&str> {
    let faults = health["faults"].as_array().unwrap().iter().filter(|fault| fault["kind"] == "role_missing");
    faults.map(|fault| fault["subject"].as_str().unwrap()).collect()
}

/// Three members without the role `workers`.
fn without_workers(dir: &tempfile::TempDir) -> Fleet {
    let mut fleet = Fleet::new(dir.path(), 3);
    for (file, roles) in fleet.files.iter_mut().zip([json!(["seats"]), json!(["ingress", "data"]), json!(["data"])]) {
        (file["node"]["roles"], file["coordination"]) = (roles, json!({"lease_ttl_seconds": 5}));
    }
    fleet
}

async fn names_workers_everywhere(n1: &Node) {
    n1.until("it names the role", ROUTED, |health| missing_roles(health) == ["workers"]).await;
    let fleet = n1.shows("/query/fleet", |fleet| fleet["missing_roles"].as_array().is_some_and(|all| all.len() == 1));
    assert_eq!(fleet.await["missing_roles"][0]["role"], "workers");
    n1.eventually(async || {
        let (_, text) = n1.crewlet(&["fleet"], "").await;
        let words = "no live node has the role workers: no schedule is sent";
        let is_named = text.contains("role_missing workers") && text.matches(words).count() == 1;
        if is_named { Ok(()) } else { Err(text) }
    })
    .await;
    let metrics = n1.http.get(format!("{}/metrics", n1.url)).send().await.unwrap().text().await.unwrap();
    assert!(metrics.contains("crewlet_faults{kind=\"role_missing\"} 1\n"), "{metrics}");
    let is_raised = |line: &str| ["fault_raised", "role_missing", "workers"].iter().all(|word| line.contains(word));
    n1.eventually(async || n1.read("log").lines().any(is_raised).then_some(()).ok_or_else(String::new)).await;
}

#[tokio::test]
async fn fleet_names_its_missing_role_what_it_rebuilt_and_the_runs_of_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = without_workers(&dir);
    // n3 had the scheduler's duty before this start.
    std::fs::create_dir_all(fleet.home(2)).unwrap();
    let (local, at) =
        (Database::open(&fleet.home(2).join("node.db"), Env::system()).await.unwrap(), Env::system().wall());
    let (id, schedule, seat) = ("a fire".to_owned(), "report".to_owned(), "ada".to_owned());
    local.record_run(&ScheduledRun { id, schedule, seat, due_at: at, fired_at: at }).await.unwrap();
    local.close().await;
    let nodes = fleet.start_all().await;
    apply(&nodes[0], &json!({"name": "Acme", "roles": {"ada": {}}})).await;

    for (node, id, rebuilt) in [
        (&nodes[0], "n1", json!(["secrets", "company", "epoch", "seat_tools"])),
        (&nodes[1], "n2", json!(["secrets", "company", "epoch"])),
    ] {
        let path = format!("/query/events?type=config_revision_applied&source={id}");
        let page = node.shows(&path, |page| page["events"][0].is_object()).await;
        let event = node.shows(&format!("/events/{}", page["events"][0]["id"].as_str().unwrap()), |_| true).await;
        assert_eq!(event["payload"]["applied_subsystems"], rebuilt, "{id}");
    }

    let runs =
        nodes[0].shows("/query/scheduled-runs?seat=ada", |page| page["nodes"] == json!(["n1", "n2", "n3"])).await;
    let delivery = format!("report@{at}");
    let run =
        json!({"seat": "ada", "schedule": "report", "delivery": delivery, "due_at": at, "fired_at": at, "node": "n3"});
    assert_eq!(runs["runs"], json!([run]));
    let (exit, text) = nodes[2].crewlet(&["schedules", "runs", "--node", "n3"], "").await;
    assert!(exit == 0 && text.contains(&delivery) && text.ends_with("the runs that n3 sent.\n"), "{text}");
    let (exit, text) = nodes[2].crewlet(&["schedules", "runs", "--node", "n3", "--before", "1h"], "").await;
    assert!(exit == 0 && !text.contains(&delivery), "{text}");
    assert_eq!(nodes[0].get("/query/scheduled-runs?before=soon").await.unwrap().0, 400);

    nodes[0].shows("/ready", |ready| ready["ready"] == true).await;
    names_workers_everywhere(&nodes[0]).await;

    nodes[2].signal(Signal::INT);
    nodes[0]
        .eventually(async || match nodes[0].crewlet(&["drain", "n2"], "").await {
            (14, told) if told.lines().any(|line| line.ends_with("the role ingress")) => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
}

#[tokio::test]
#[ignore = "slow: it waits for a schedule's minute"]
async fn node_that_gains_the_role_ends_the_fault_and_its_runs_are_listed() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = without_workers(&dir);
    let mut nodes = fleet.start_all().await;
    let schedules = json!({"tick": {"cron": "* * * * *", "message": "Look at the clock"}});
    apply(&nodes[0], &json!({"name": "Acme", "roles": {"ada": {"schedules": schedules}}})).await;
    names_workers_everywhere(&nodes[0]).await;

    nodes[2].signal(Signal::INT);
    nodes[2].ended().await;
    fleet.files[2]["node"]["roles"] = json!(["workers"]);
    nodes[2] = fleet.start(2, &[]);
    nodes[0].until("the fault has ended", ROUTED, |health| missing_roles(health).is_empty()).await;
    let page = nodes[0].shows("/query/scheduled-runs", |page| page["runs"][0].is_object()).await;
    let run = &page["runs"][0];
    assert_eq!([&run["node"], &run["seat"], &run["schedule"]], ["n3", "ada", "tick"]);
    let path = format!("/seats/ada/messages/{}", run["delivery"].as_str().unwrap());
    assert_eq!(nodes[1].shows(&path, |_| true).await["id"], run["delivery"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_node_with_data_may_stop_and_drains_with_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let mut fleet = Fleet::new(dir.path(), 3);
    fleet.files[1..].iter_mut().for_each(|file| file["node"]["roles"] = json!(["seats", "ingress", "workers"]));
    let mut nodes = fleet.start_all().await;
    for (args, warns) in [(["ok-to-stop", "n2"], false), (["ok-to-stop", "n1"], true), (["drain", "n1"], true)] {
        let told = nodes[1].succeeds(&args, "").await;
        assert_eq!(told.contains("warning: no other live node reports the role data"), warns, "{args:?}: {told}");
    }
    assert_eq!(nodes[0].ended().await, Some(0));
}
