//! A Prometheus on loopback with the shipped example as its configuration, and `promtool`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use engine::env::{Env, Instant};
use kit::Wait;
use kit::{Node, ROUTED, free_port};
use reqwest::Client;
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use super::shipped;

const MISSING: &str = "prometheus and promtool are on PATH: .ci/alerts installs them";

/// Runs `promtool`, which must have no complaint.
pub(crate) async fn promtool(args: &[&str], input: &str) {
    let mut command = Command::new("promtool");
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect(MISSING);
    child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
    let output = child.wait_with_output().await.unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

/// A Prometheus, killed at the end of the test.
pub(crate) struct Prometheus {
    env: Env,
    began: Instant,
    url: String,
    http: Client,
    log: PathBuf,
    _child: Child,
}

impl Prometheus {
    /// Starts it with these rules, and waits until it has scraped every node.
    pub(crate) async fn start(dir: &Path, nodes: &[Node], rules: &str) -> Prometheus {
        let mut config =
            shipped::read("dashboards/prometheus/prometheus.yml").replace("_interval: 15s", "_interval: 2s");
        for (number, node) in (1..).zip(nodes) {
            config = config.replace(&format!("n{number}.example.com:8080"), node.url.split_once("://").unwrap().1);
        }
        if nodes[0].url.starts_with("https") {
            fs::copy(nodes[0].home.join("ca.pem"), dir.join("ca.pem")).unwrap();
            config = config.replace("# scheme", "scheme").replace("# tls_config", "tls_config");
        }
        // `crewlet init` writes a token for Prometheus. The node checks a token on loopback too.
        let token = fs::read_to_string(nodes[0].home.join("metrics-token")).unwrap_or_else(|_| nodes[0].token.clone());
        fs::write(dir.join("metrics-token"), token).unwrap();
        assert!(!config.contains("example.com"), "a target is not one of the nodes: {config}");
        fs::write(dir.join("prometheus.yml"), config).unwrap();
        fs::write(dir.join("alerts.yml"), rules).unwrap();

        let (env, log) = (Env::system(), dir.join("prometheus.log"));
        let address = format!("127.0.0.1:{}", free_port());
        let mut command = Command::new("prometheus");
        command.current_dir(dir).args(["--config.file=prometheus.yml", "--storage.tsdb.path=samples"]);
        command.arg(format!("--web.listen-address={address}")).stdin(Stdio::null()).stderr(File::create(&log).unwrap());
        let child = command.kill_on_drop(true).spawn().expect(MISSING);
        let (url, http) = (format!("http://{address}/api/v1"), nodes[0].http.clone());
        let prometheus = Prometheus { began: env.now(), env, url, http, log, _child: child };
        prometheus.until_data(&format!("sum(up) == {}", nodes.len())).await;
        prometheus
    }

    /// Asks the API until `data` of its reply is as expected, and returns that.
    async fn until(&self, what: &str, path: &str, query: &[(&str, &str)], holds: impl Fn(&Value) -> bool) -> Value {
        let ask = async || {
            let request = self.http.get(format!("{}/{path}", self.url)).query(query);
            let reply = async { request.send().await?.json::<Value>().await }.await;
            let reply = reply.map_err(|error| format!("{what}; {error:?}"))?;
            assert_ne!(reply["errorType"], "bad_data", "{what}: {reply}");
            (reply["status"] == "success" && holds(&reply["data"]))
                .then(|| reply["data"].clone())
                .ok_or_else(|| format!("{what}; {reply}"))
        };
        let data = Wait::new(&self.env, ROUTED).every_ms(250).with_log(self.log.clone()).get(ask).await;
        println!("{:4} s: {what}", self.env.now().since(self.began).as_secs());
        data
    }

    /// Waits until a query has a number, and returns it. A quantile of no observations is NaN, and does not count.
    pub(crate) async fn until_data(&self, query: &str) -> String {
        let number = |data: &Value| {
            let mut values = data["result"].as_array().unwrap().iter().map(|one| one["value"][1].as_str().unwrap());
            values.find(|value| *value != "NaN").map(str::to_owned)
        };
        number(&self.until(query, "query", &[("query", query)], |data| number(data).is_some()).await).unwrap()
    }

    /// Waits until each of `firing` fires once, and no other alert but those of `ignored` is pending or fires.
    pub(crate) async fn until_alerts(&self, firing: &[&str], ignored: &[&str]) -> Vec<Value> {
        let name = |alert: &Value| alert["labels"]["alertname"].as_str().unwrap().to_owned();
        let active = |data: &Value| -> Vec<Value> {
            let all = data["alerts"].as_array().unwrap().iter();
            all.filter(|alert| !ignored.contains(&name(alert).as_str())).cloned().collect()
        };
        let holds = |data: &Value| {
            let alerts = active(data);
            alerts.iter().all(|alert| alert["state"] == "firing")
                && alerts.iter().map(name).collect::<Vec<_>>() == firing
        };
        active(&self.until(&format!("only {firing:?} fire"), "alerts", &[], holds).await)
    }

    /// Exactly these alerts have fired since the start, each with one set of labels. They are sorted.
    pub(crate) async fn have_fired(&self, alerts: &[&str]) {
        let query = [("query", "last_over_time(ALERTS{alertstate='firing'}[1h])")];
        // Prometheus stores this series a moment after it lists the alert.
        self.until(&format!("{alerts:?} have fired"), "query", &query, |data| alert_names(data) == alerts).await;
    }

    pub(crate) async fn have_been_pending(&self) -> Vec<String> {
        let query = [("query", "last_over_time(ALERTS{alertstate='pending'}[1h])")];
        alert_names(&self.until("the pending alerts are listed", "query", &query, |_| true).await)
    }
}

fn alert_names(data: &Value) -> Vec<String> {
    let all = data["result"].as_array().unwrap().iter();
    let mut names: Vec<_> = all.map(|one| one["metric"]["alertname"].as_str().unwrap().to_owned()).collect();
    names.sort();
    names
}
