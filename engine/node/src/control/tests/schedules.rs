//! Which missed times a schedule still sends after an activation.

use std::time::Duration;

use super::*;
use crate::duties::{Parts, schedule};

const MINUTE: Duration = Duration::from_secs(60);

/// A fleet at 08:00 on the wall clock of every node.
async fn node_at_eight(fleet: &Fleet, name: &str) -> Node {
    let node = fleet.node(name).await;
    let (env, eight) = (&node.control.deps().env, "2100-01-04T08:00:00Z".parse().unwrap());
    env.set_forward(Duration::try_from(env.wall().duration_until(eight)).unwrap());
    node
}

/// A company in which each of these seats has a schedule.
fn scheduled(name: &str, seats: &[(&str, &str, &str)]) -> Change {
    let role = |(seat, cron, message): &(&str, &str, &str)| {
        ((*seat).to_owned(), json!({"schedules": {"daily": {"cron": cron, "message": message}}}))
    };
    changed(json!({"name": name, "roles": seats.iter().map(role).collect::<serde_json::Map<_, _>>()}))
}

/// Runs the duty on a node for some minutes. Returns the seat of every delivery that waits then.
async fn sent(fleet: &Fleet, node: &Node) -> Vec<String> {
    let control = node.control.clone();
    let _sending = tasks::spawn(async move {
        let (parts, _runs) = Parts::of(&control);
        schedule::run(&parts).await;
    });
    fleet.env.sleep(3 * MINUTE).await;
    let (fleet_store, mut sent) = (&node.control.deps().fleet_store, Vec::new());
    for seat in fleet_store.inbox().seats_waiting().await.unwrap() {
        let rows = fleet_store.inbox().waiting(&seat, 10).await.unwrap();
        sent.extend(rows.iter().map(|_| seat.clone()));
    }
    sent
}

fn set_forward(nodes: &[&Node], time: Duration) {
    for node in nodes {
        node.control.deps().env.set_forward(time);
    }
}

#[tokio::test(start_paused = true)]
async fn schedule_missed_by_a_stuck_node_is_sent_once_after_the_fix() {
    let (fleet, seats) = (Fleet::new(), [("ada", "0 9 * * *", "stand up")]);
    let (other, worker) = (node_at_eight(&fleet, "n1").await, node_at_eight(&fleet, "n2").await);
    let first = other.control.activate(scheduled("one", &seats)).await.unwrap();
    fleet.converged(&[&other, &worker], first.epoch).await;
    *worker.build.does.lock() = Does::FailsFor("two");
    other.control.activate(scheduled("two", &seats)).await.unwrap();
    fleet.until("it is stuck", 2 * MINUTE, || worker.posture() == Posture::Stuck).await;
    set_forward(&[&other, &worker], 65 * MINUTE);
    assert_eq!(sent(&fleet, &worker).await, [""; 0]);

    let fix = other.control.activate(scheduled("three", &seats)).await.unwrap();
    fleet.converged(&[&other, &worker], fix.epoch).await;
    assert_eq!(sent(&fleet, &worker).await, ["ada"]);
    assert_eq!(sent(&fleet, &other).await, ["ada"], "the next holder of the duty sends no second one");
    let runs = worker.local().runs(10).await.unwrap();
    let runs: Vec<_> = runs.iter().map(|run| (&*run.seat, &*run.schedule, run.due_at.to_string())).collect();
    assert_eq!(runs, [("ada", "daily", "2100-01-04T09:00:00Z".to_owned())]);
    assert_eq!(other.local().runs(10).await.unwrap(), [], "only the sender records a run");
}

#[tokio::test(start_paused = true)]
async fn only_new_and_changed_schedules_ignore_the_past_on_a_new_node() {
    let (fleet, nine) = (Fleet::new(), "0 9 * * *");
    let first = node_at_eight(&fleet, "n1").await;
    let activate = async |seats: &[(&str, &str, &str)]| {
        let activated = first.control.activate(scheduled("acme", seats)).await.unwrap();
        fleet.converged(&[&first], activated.epoch).await;
        fleet.env.sleep(MINUTE).await;
        activated.epoch
    };
    let same = ("same", nine, "a");
    activate(&[same, ("time", nine, "a"), ("text", nine, "a"), ("back", nine, "a")]).await;
    set_forward(&[&first], 65 * MINUTE);
    activate(&[same, ("time", "1 9 * * *", "a"), ("text", nine, "b")]).await;
    let epoch =
        activate(&[same, ("time", "1 9 * * *", "a"), ("text", nine, "b"), ("back", nine, "a"), ("new", nine, "a")])
            .await;
    first.end().await;

    let next = node_at_eight(&fleet, "n2").await;
    set_forward(&[&next], 80 * MINUTE);
    fleet.converged(&[&next], epoch).await;
    fleet.store.choose(|call| if call.about == "schedules" { Fault::DropRequest } else { Fault::None });
    let healed = async {
        fleet.env.sleep(MINUTE).await;
        fleet.store.choose(|_| Fault::None);
    };
    assert_eq!(tokio::join!(sent(&fleet, &next), healed).0, ["same"], "an unknown start is read again");
}

/// `0 0 31 4 *` beside two seats that share a pattern.
#[tokio::test(start_paused = true)]
async fn schedule_without_a_day_is_skipped_and_an_activation_replaces_the_timetable() {
    let fleet = Fleet::new();
    let node = node_at_eight(&fleet, "n1").await;
    let first = node.control.activate(scheduled("one", &[("eve", "0 0 31 4 *", "a")])).await.unwrap();
    fleet.converged(&[&node], first.epoch).await;
    let seats = [("ada", "2 8 * * *", "a"), ("bob", "2 8 * * *", "b"), ("eve", "0 0 31 4 *", "a")];
    let change = async {
        fleet.env.sleep(MINUTE / 2).await;
        node.control.activate(scheduled("two", &seats)).await.unwrap();
        set_forward(&[&node], 2 * MINUTE);
    };
    assert_eq!(tokio::join!(sent(&fleet, &node), change).0, ["ada", "bob"]);
}
