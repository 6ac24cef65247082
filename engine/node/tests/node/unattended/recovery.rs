//! Two members of three are lost, and the third was behind.

use kit::provider::{Provider, Reply};

use super::*;

/// The fencing token of a new holder of a lock.
async fn token(node: &Node, lock: &str) -> u64 {
    node.eventually(async || {
        let request = node.http.post(format!("{}/leases/lock:{lock}/acquire", node.url)).bearer_auth(&node.token);
        let reply: Value = request.json(&json!({"ttl_ms": 1000})).send().await.unwrap().json().await.unwrap();
        reply["token"].as_u64().ok_or_else(|| reply.to_string())
    })
    .await
}

/// The status of an acquire of a lock that lasts for ten minutes.
async fn acquire_job(node: &Node, secret: &str) -> u16 {
    node.eventually(async || {
        let request = node.http.post(format!("{}/leases/job/acquire", node.url)).bearer_auth(&node.token);
        let reply = request.json(&json!({"ttl_ms": 600_000, "secret": secret})).send().await.unwrap();
        Some(reply.status().as_u16()).filter(|status| *status != 503).ok_or_else(|| format!("{reply:?}"))
    })
    .await
}

async fn kill(mut node: Node) {
    node.signal(Signal::KILL);
    node.ended().await;
}

#[tokio::test]
async fn survivor_that_was_behind_gives_no_token_twice_and_the_old_members_stay_out() {
    let (made, provider) = (Made::new("1d").await, Provider::start(|_| Reply::Says("yes".to_owned())).await);
    let (mut nodes, file) = (made.start_all(&provider.url).await, made.path("n3/node.toml"));
    let recover = async |status, words: &str| {
        let (exit, told) = crewlet(&["recover", text(&file)]).await;
        assert!(exit == status && told.contains(words), "{words}: {exit} {told}");
    };
    made.until(&nodes[0], &["seats", "send", "ada", "before the loss", "--wait"], "", 0).await;
    token(&nodes[0], "known").await;
    assert_eq!(acquire_job(&nodes[0], "the secret of the first job").await, 200);
    made.until(&nodes[0], &["ok-to-stop", "n1"], "", 0).await;
    recover(3, "in use").await;
    kill(nodes.remove(2)).await;
    let issued = [token(&nodes[0], "known").await, token(&nodes[0], "unseen").await];
    let old_file = nodes[1].read("node.toml");
    for node in nodes {
        kill(node).await;
    }
    recover(3, "stream.cluster.name a new value").await;
    made.init(&["--rename", "second"]).await;

    // Each run is killed once it has come this far.
    let (broker, streams) = (made.path("n3/data/broker"), "server/data/jetstream/CREWLET/streams");
    for reached in [
        "before-recovery-fleet".to_owned(),
        "before-recovery-fleet/server".to_owned(),
        format!("{streams}/KV_crewlet_inbox"),
    ] {
        let mut child = std::process::Command::new(crate::CREWLET).args(["recover", text(&file)]).spawn().unwrap();
        while !broker.join(&reached).exists() && child.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        child.kill().unwrap();
        println!("at {reached}: {}", child.wait().unwrap());
    }
    let block = broker.join(format!("before-recovery-fleet/{streams}/KV_crewlet_config/msgs/1.blk"));
    fs::File::open(block).unwrap().set_modified(std::time::UNIX_EPOCH + coordproto::slot::days(150 * 365)).unwrap();
    for _ in 0..2 {
        recover(0, "its last record at 20").await;
    }
    assert!(broker.join("before-recovery-fleet/server/data/jetstream/SYS").is_dir());

    assert!(made.start(1).fails_with(3).await.contains("holds the data of node n1 of cluster fleet"));
    fs::remove_dir_all(made.path("n1/data")).unwrap();
    fs::rename(made.path("n2/data"), made.path("n2/old")).unwrap();
    let mut nodes = Vec::from([1, 2, 3].map(|nth| made.start(nth)));
    joined(&nodes).await;
    assert_eq!(acquire_job(&nodes[0], "the secret of the second job").await, 409);
    for (lock, before) in ["known", "unseen"].into_iter().zip(issued) {
        assert!(token(&nodes[0], lock).await > before, "{lock}");
    }

    nodes[1].signal(Signal::INT);
    nodes[1].ended().await;
    fs::write(made.path("n2/node.toml"), old_file.replace("data/", "old/")).unwrap();
    nodes[1] = made.start(2);
    nodes[1].logged("does not match", 1).await;
    made.until(&nodes[0], &["seats", "send", "ada", "after it", "--wait"], "", 0).await;
    assert!(provider.requests().last().unwrap().body.to_string().contains("before the loss"));
    assert_eq!(nodes[1].ready().await.0, 503);
}
