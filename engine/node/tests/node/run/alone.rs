//! One node: its first start, its restart, and its end.

use std::os::unix::net::UnixDatagram;

use kit::Wait;

use super::*;

/// Listens on the default port. The guard keeps it from the other tests, also after the listener has closed.
async fn default_port() -> (impl Drop, TcpListener) {
    static PORT: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    // Another program on this machine may have the port for a while.
    let bind = async || TcpListener::bind("127.0.0.1:8080").map_err(|error| format!("the default port: {error}"));
    (PORT.lock().await, Wait::new(&Env::system(), Duration::from_secs(60)).get(bind).await)
}

#[tokio::test]
async fn document_and_secret_before_the_first_run_are_stored_for_it() {
    let (_port, taken) = default_port().await;
    kit::stop_listening(taken);
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("company.yaml");
    fs::write(&file, "name: Acme\n").unwrap();
    for args in [&["config", "apply"][..], &["secrets", "set", "KEY", "--file"]] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_crewlet"));
        let output = command.args(args).arg(&file).env_clear().env("HOME", home.path()).output().await.unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && told.contains("at its next start: `crewlet run`"), "{told}");
    }
    let mut node = Node::start(home.path(), &[], 8080, None, &[]);
    node.until("it serves", Duration::from_secs(60), |health| health["applied_epoch"].as_u64() > Some(0)).await;
    node.token = node.read(".local/share/crewlet/api-token").trim().to_owned();
    assert_eq!(node.get("/config").await.unwrap().1["name"], "Acme");
    assert_eq!(node.get("/secrets").await.unwrap().1["secrets"][0]["name"], "KEY");
    node.stop().await;
}

#[tokio::test]
async fn node_without_a_file_works_and_finds_everything_again() {
    let (_port, taken) = default_port().await;
    let (home, env) = (tempfile::tempdir().unwrap(), Env::system());
    let mut refused = Node::start(home.path(), &[], 8080, None, &[]);
    assert_eq!(refused.ended().await, Some(3));
    assert!(refused.read("log").contains("api.port = 8080: cannot listen on 127.0.0.1: Address already in use"));
    kit::stop_listening(taken);

    let mut node = Node::start(home.path(), &[], 8080, None, &[]);
    node.until("it started", Duration::from_secs(60), |health| health["waiting_for"].is_null()).await;
    assert_eq!(node.ready().await, (503, "unconfigured".to_owned()));
    let by = env.now() + Duration::from_secs(10);
    while !node.read("out").contains("crewlet config apply") {
        assert!(env.now() < by, "it says nothing: {}", node.read("out"));
        env.sleep(Duration::from_millis(10)).await;
    }
    let printed = node.read("out");
    let path = printed.split('\'').nth(1).unwrap_or_else(|| panic!("no path of a token: {printed}"));
    node.token = fs::read_to_string(path).unwrap().trim().to_owned();
    assert!(!printed.contains(&node.token) && !node.read("log").contains(&node.token), "the token is a secret");
    let (exit, told) = node.config(&["apply", "-", "--wait"], "name: Acme\n").await;
    assert_eq!((exit, node.ready().await.0), (0, 200), "{told}");
    let (version, table) = (env!("CARGO_PKG_VERSION"), node.crewlet(&["fleet"], "").await.1);
    assert_eq!(node.get("/query/fleet").await.unwrap().1["nodes"][0]["version"], version);
    assert!(table.lines().nth(1).unwrap().ends_with(version), "{table}");
    let epoch = node.get("/health").await.unwrap().1["applied_epoch"].clone();
    node.stop().await;

    let mut node = Node::start(home.path(), &[], 8080, Some(&node.token), &[]);
    node.serves(&epoch).await;
    assert_eq!(node.get("/config").await.unwrap().1["name"], "Acme");
    node.stop().await;
}

/// A node with its data in `home`, and its node file.
fn in_memory(home: &Path, more: &[&str], variables: &[(&str, &str)]) -> Node {
    let port = free_port();
    fs::write(home.join("node.yaml"), format!("stream: {{type: memory}}\napi: {{port: {port}}}\n")).unwrap();
    let file = home.join("node.yaml");
    let args: Vec<&str> = [file.to_str().unwrap()].into_iter().chain(more.iter().copied()).collect();
    Node::start(home, &args, port, None, variables)
}

#[tokio::test]
async fn terminated_node_drains_before_it_stops() {
    let home = tempfile::tempdir().unwrap();
    fs::write(home.path().join("company.yaml"), "name: Acme\n").unwrap();
    let company = home.path().join("company.yaml");
    let socket = home.path().join("notify");
    let manager = UnixDatagram::bind(&socket).unwrap();
    manager.set_nonblocking(true).unwrap();
    let variables = [("NOTIFY_SOCKET", socket.to_str().unwrap())];
    let mut node = in_memory(home.path(), &["--company", company.to_str().unwrap()], &variables);
    let serves = |health: &Value| health["status"] == "ok" && health["waiting_for"].is_null();
    node.until("it serves the company file", Duration::from_secs(30), serves).await;
    let terminated = node.env.now();
    node.signal(Signal::TERM);
    node.until("it drains", Duration::from_secs(2), |health| health["shutting_down"] == true).await;
    assert_eq!(node.ready().await, (503, "draining".to_owned()));
    let mut last = node.env.now();
    while let Ok(response) = node.http.get(format!("{}/config", node.url)).send().await {
        assert_eq!(response.headers()["connection"], "close");
        last = node.env.now();
        node.env.sleep(Duration::from_millis(50)).await;
    }
    assert!(last.since(terminated) > Duration::from_millis(9_800), "the API ended after {:?}", last.since(terminated));
    assert_eq!(node.ended().await, Some(0));
    let log = node.read("log");
    let order = ["node_started", "node_draining", "node_stopped"].map(|event| log.find(event));
    assert!(order.is_sorted() && order[0].is_some(), "{log}");

    let mut message = [0; 4096];
    let received = std::iter::from_fn(|| manager.recv(&mut message).ok().map(|length| message[..length].to_vec()));
    let received = String::from_utf8(received.flatten().collect()).unwrap();
    let order = ["STATUS=waits for", "READY=1", "STOPPING=1"].map(|state| received.find(state));
    assert!(order.is_sorted() && order[0].is_some(), "{received}");
}

/// A unit file still names a company file that has an unknown tag and `500.000`.
#[tokio::test]
async fn flawed_company_file_stops_only_a_node_that_needs_it() {
    let home = tempfile::tempdir().unwrap();
    let (file, company) = (home.path().join("node.yaml"), home.path().join("company.yaml"));
    let start = |flag: &str, text: &str| {
        let port = free_port();
        fs::write(&file, format!("api: {{port: {port}}}\n")).unwrap();
        fs::write(&company, text).unwrap();
        Node::start(home.path(), &[file.to_str().unwrap(), flag, company.to_str().unwrap()], port, None, &[])
    };
    let flawed = "name: !env NAME\nbudget:\n  day: 500.000\n";
    let is_refused = async |flag: &str| {
        let mut node = start(flag, flawed);
        let (ended, log) = (node.ended().await, node.read("log"));
        assert!(ended == Some(2) && log.contains("company.yaml:3:3: budget.day: 500.000"), "{ended:?}\n{log}");
    };
    is_refused("--company").await;
    for text in ["name: Acme\n_summary: first\n", flawed] {
        let mut node = start("--company", text);
        let serves = |health: &Value| health["applied_epoch"].as_u64() > Some(0) && health["waiting_for"].is_null();
        node.until("it serves the first file", Duration::from_secs(60), serves).await;
        node.stop().await;
        let log = node.read("log");
        let is_named = log.lines().any(|line| line.contains("company_seed_ignored") && line.contains("the tag !env"));
        assert_eq!(is_named, text == flawed, "{log}");
    }
    is_refused("--import-company").await;
}

#[tokio::test]
async fn node_joins_the_fleet_of_an_external_broker() {
    let home = tempfile::tempdir().unwrap();
    let fleet = engine::embedded().await.unwrap();
    let (url, port) = (fleet.embedded_url().unwrap(), free_port());
    let file = home.path().join("node.toml");
    let text = format!(
        "[stream]\ntype = 'nats'\nurls = ['${{NATS}}']\n[node]\nlabels = {{ zone = 'b' }}\n[api]\nport = {port}\n"
    );
    fs::write(&file, text).unwrap();
    let args = [file.to_str().unwrap(), "--roles", "seats,data"];
    let mut node = Node::start(home.path(), &args, port, None, &[("NATS", &url), ("CREWLET_NODE_ID", "n7")]);
    let by = node.env.now() + Duration::from_secs(30);
    let present = loop {
        if let [present] = &fleet.list("node").await.unwrap()[..] {
            break present.clone();
        }
        assert!(node.env.now() < by, "{}", node.read("log"));
        node.env.sleep(Duration::from_millis(20)).await;
    };
    let about = present.meta.unwrap();
    assert_eq!((present.resource.name(), &about["labels"]["zone"]), ("node:n7", &"b".into()));
    assert_eq!(about["roles"], serde_json::json!(["seats", "data"]));
    assert_eq!(about["company_version"], nodeproto::company::VERSION);
    node.signal(Signal::INT);
    assert_eq!((node.ended().await, fleet.list("node").await.unwrap().len()), (Some(0), 0));
    let password = url.split(['@', ':']).nth(2).unwrap();
    assert!(!node.read("log").contains(password), "{}", node.read("log"));
}

#[tokio::test]
async fn second_signal_ends_a_node_at_once() {
    let home = tempfile::tempdir().unwrap();
    let mut node = in_memory(home.path(), &[], &[]);
    node.until("it started", Duration::from_secs(30), |health| health["waiting_for"].is_null()).await;
    node.signal(Signal::TERM);
    node.until("it drains", Duration::from_secs(2), |health| health["shutting_down"] == true).await;
    node.signal(Signal::TERM);
    assert_eq!(node.ended().await, Some(143));
}

#[tokio::test]
async fn each_failure_has_its_exit_code() {
    let home = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        fs::write(home.path().join(name), text).unwrap();
        home.path().join(name).to_str().unwrap().to_owned()
    };
    let bad = write("bad.toml", "[api]\nport = 80800\n");
    let good = write("good.toml", &format!("[api]\nport = {}\n", free_port()));
    let (company, text) = (write("bad.yaml", "nmae: Acme\n"), write("text.yaml", "name: [\n"));
    for (args, variables, exit, told) in [
        (&["--company", "/none"][..], &[][..], 2, "/none: No such file"),
        (&[&bad], &[], 2, "api.port = 80800: a whole number from 0 to 65535"),
        (&[&good, "--company", &company], &[], 2, "nmae: unknown key; did you mean name?"),
        (&[&good, "--import-company", &text], &[], 2, "text.yaml:1:7: unclosed bracket"),
        (&[&good], &[("CREWLET_NATS_SERVER", "/none")], 3, "nats-server"),
        (&[&good], &[("CREWLET_NODE_ID", "a b")], 2, "CREWLET_NODE_ID = \"a b\": a letter or digit"),
    ] {
        let own = tempfile::tempdir().unwrap();
        let mut node = Node::start(own.path(), args, 0, None, variables);
        let ended = node.ended().await;
        let log = node.read("log");
        assert!(ended == Some(exit) && log.contains(told), "{args:?}: {ended:?}\n{log}");
    }
}
