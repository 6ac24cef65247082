//! Headless Chromium, driven over WebDriver.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use reqwest::Client;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};
use tempfile::TempDir;

const INSTALL: &str = "is not on PATH. On Debian, install the packages chromium and chromium-driver";

/// Without these, Chromium calls its maker's servers.
const QUIET: [&str; 7] = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];

/// A browser with one tab. The end of the test kills it.
pub(crate) struct Browser {
    driver: Child,
    _stdout: BufReader<ChildStdout>,
    _profile: TempDir,
    http: Client,
    session: String,
}

impl Browser {
    pub(crate) async fn start() -> Browser {
        let [chromium, chromedriver] = ["chromium", "chromedriver"].map(program);
        let mut command = Command::new(chromedriver);
        // The browser joins the driver's process group, so that one signal ends both.
        command.arg("--port=0").process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut driver = command.spawn().unwrap();
        let mut stdout = BufReader::new(driver.stdout.take().unwrap());
        let mut line = String::new();
        let port = loop {
            line.clear();
            assert!(stdout.read_line(&mut line).unwrap() > 0, "chromedriver ended");
            if let Some((_, port)) = line.split_once("successfully on port ") {
                break port.trim().trim_end_matches('.').to_owned();
            }
        };
        // Another test may have installed it.
        let _installed = engine::broker::crypto_provider().install_default();
        let http = Client::builder().timeout(Duration::from_secs(60)).no_proxy().build().unwrap();
        let profile = tempfile::tempdir().unwrap();
        let mut args = QUIET.map(str::to_owned).to_vec();
        args.push(format!("--user-data-dir={}", profile.path().display()));
        if geteuid().is_root() {
            args.push("--no-sandbox".to_owned());
        }
        let session = format!("http://127.0.0.1:{port}/session");
        let mut browser = Browser { driver, _stdout: stdout, _profile: profile, http, session };
        let options = json!({ "binary": chromium, "args": args });
        let wanted = json!({ "goog:chromeOptions": options, "goog:loggingPrefs": { "browser": "ALL" } });
        let opened = browser.call("", json!({ "capabilities": { "alwaysMatch": wanted } })).await;
        browser.session = format!("{}/{}", browser.session, opened["sessionId"].as_str().unwrap());
        browser
    }

    /// Opens a page in a window of this width, with the colour scheme `light` or `dark`.
    pub(crate) async fn open(&self, page: &Path, width: u32, scheme: &str) {
        let screen = json!({ "width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", screen).await;
        let scheme = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.devtools("Emulation.setEmulatedMedia", scheme).await;
        self.call("/url", json!({ "url": format!("file://{}", page.display()) })).await;
    }

    /// The result of a script.
    pub(crate) async fn run(&self, script: &str) -> Value {
        self.call("/execute/sync", json!({ "script": script, "args": [] })).await
    }

    /// The result that a script passes to `arguments[0]`.
    pub(crate) async fn run_async(&self, script: &str) -> Value {
        self.call("/execute/async", json!({ "script": script, "args": [] })).await
    }

    /// Types text into the first element that matches.
    pub(crate) async fn type_into(&self, selector: &str, text: &str) {
        let found = self.call("/element", json!({ "using": "css selector", "value": selector })).await;
        let id = found.as_object().unwrap().values().next().unwrap().as_str().unwrap().to_owned();
        self.call(&format!("/element/{id}/value"), json!({ "text": text })).await;
    }

    /// The messages on the console since the last call. A page without errors has none.
    pub(crate) async fn console(&self) -> Value {
        self.call("/se/log", json!({ "type": "browser" })).await
    }

    async fn devtools(&self, command: &str, params: Value) {
        self.call("/goog/cdp/execute", json!({ "cmd": command, "params": params })).await;
    }

    async fn call(&self, path: &str, body: Value) -> Value {
        let sent = self.http.post(format!("{}{path}", self.session)).json(&body).send().await.unwrap();
        let (status, mut answer) = (sent.status(), sent.json::<Value>().await.unwrap());
        assert!(status.is_success(), "{path}: {answer}");
        answer["value"].take()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let group = Pid::from_child(&self.driver);
        kill_process_group(group, Signal::KILL).unwrap();
        self.driver.wait().unwrap();
    }
}

/// The path of a program.
fn program(name: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} {INSTALL}"))
}
