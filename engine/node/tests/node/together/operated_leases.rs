//! Renewals of many leases, and `crewlet leases`.

use kit::{Fleet, Node};
use serde_json::{Value, json};

use super::lock::{holding, is_ended};
use super::relay::post;

/// Asserts the exit code of `crewlet leases`, and parts of its output.
async fn leases(node: &Node, args: &str, code: i32, parts: &[&str]) {
    let args: Vec<_> = ["leases"].into_iter().chain(args.split_whitespace()).collect();
    let (exit, text) = node.crewlet(&args, "").await;
    assert!(exit == code && parts.iter().all(|part| text.contains(part)), "{args:?}: {exit} {text}");
}

#[tokio::test]
async fn renewal_of_many_answers_each_in_order_up_to_its_limits() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::in_memory(dir.path());
    let (node, mut held) = (fleet.start_all().await.remove(0), Vec::new());
    for part in 0..101 {
        held.push(post(&node, &format!("part:{part:01000}/acquire"), &json!({"ttl_ms": 600_000})).await.1);
    }
    held[7]["token"] = json!(held[7]["token"].as_u64().unwrap() + 1);
    let renew = async |leases: &[Value]| post(&node, "renew", &json!({"leases": leases})).await;
    let (status, reply) = renew(&held[..100]).await;
    assert_eq!((status, &reply["leases"][7]["refusal"]["error"]), (200, &json!("not_held")));
    for (at, lease) in held[..100].iter().enumerate() {
        let one = &reply["leases"][at];
        let (status, valid_ms) = if at == 7 { (409, None) } else { (200, Some(599_500)) };
        assert_eq!(
            json!([one["name"], one["status"], one["lease"]["valid_ms"]]),
            json!([lease["name"], status, valid_ms])
        );
    }
    assert_eq!(renew(&[]).await, (200, json!({"leases": []})));
    let proof = |name: &str, bytes| json!({"name": name, "token": 1, "secret": "s".repeat(bytes)});
    for (leases, error) in [
        (held, "bad_argument"),
        (vec![proof("a", 16), proof("lock:a", 16)], "bad_argument"),
        (vec![proof("a", 15)], "bad_argument"),
        (vec![proof("seat:a", 16)], "reserved_class"),
        (vec![proof("a", 256 << 10)], "too_large"),
    ] {
        assert_eq!(renew(&leases).await.1["error"], error);
    }
}

#[tokio::test]
async fn operator_lists_bars_and_ends_leases() {
    let dir = tempfile::tempdir().unwrap();
    let fleet = Fleet::in_memory(dir.path());
    let node = fleet.start_all().await.remove(0);
    let (_, lease) = post(&node, "a/acquire", &json!({"ttl_ms": 600_000, "holder": "ann", "value": "port 80"})).await;
    let token = lease["token"].as_u64().unwrap();
    let other = token + 1;
    leases(&node, &format!("bar a {other}"), 3, &[&format!("no holder has the token {other}"), "held by ann"]).await;
    leases(&node, &format!("end a {token}"), 2, &["--force", "only the fencing token"]).await;
    leases(&node, "--class other bar a 1", 2, &["--class"]).await;
    for args in ["bar worker:a 1", "end seat:a 1 --force"] {
        leases(&node, args, 2, &["the fleet's own"]).await;
    }
    leases(&node, "", 0, &["lock:a", "ann", "held", "port 80", &token.to_string()]).await;
    leases(&node, "--class node", 0, &["node:"]).await;

    leases(&node, &format!("bar a {token}"), 0, &["lock:a is barred"]).await;
    leases(&node, "", 0, &["ann", "barred", "port 80"]).await;
    let (status, refusal) = post(&node, "a/renew", &lease).await;
    assert_eq!(json!([status, refusal["error"], refusal["holder"]]), json!([409, "not_held", "ann"]));
    leases(&node, &format!("end a {token} --force"), 0, &["has ended", "only the fencing token"]).await;

    let command = holding(&node.url, "a --ttl 6s").await;
    let next = node.reply("/leases/a").await["lease"]["token"].as_u64().unwrap();
    assert!(next > token, "{next} after {token}");
    assert_eq!(post(&node, "a/bar", &json!({"token": next})).await.0, 200);
    is_ended(command, 125, "an operator has barred").await;
}
