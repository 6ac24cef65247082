//! Random requests to every route that `/openapi.json` names. None may meet an internal error, a panic, an endless wait or a
//! credential, and the node's memory stays bounded.
//!
//! `CREWLET_FUZZ_SECONDS` sets how long it runs.

use std::collections::BTreeMap;

use engine::env::Instant;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::*;

const PLANTED: &str = "TOK_SECRET123";

/// Values that have broken parsers before.
const ODD: [&str; 18] = [
    "",
    "0",
    "-1",
    "4294967295",
    "18446744073709551616",
    "null",
    "true",
    "..",
    "%00",
    "%ff",
    "é🙂",
    "a/b",
    "*",
    "'\"`;--",
    "{}",
    "[1]",
    "${HOME}",
    "\u{0}",
];

/// How much the process may grow in the second half of a long run.
const GROWTH_MAX: u64 = 32 << 20;

/// A route: its path, its method, and what `/openapi.json` says about it.
type Route = (String, Method, Value);

#[tokio::test]
async fn random_requests_meet_no_internal_error() {
    let node = Served::start().await;
    let seconds = std::env::var("CREWLET_FUZZ_SECONDS").ok().and_then(|given| given.parse().ok()).unwrap_or(3);
    let activated = node.put(&full_company(PLANTED)).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
    let set = node.request(Method::PUT, "/secrets/KEY").body(PLANTED);
    assert_eq!(answer(set).await.0, StatusCode::NO_CONTENT);

    let api = node.get("/openapi.json").await.1;
    let mut routes = Vec::new();
    for (path, methods) in api["paths"].as_object().unwrap() {
        for (method, about) in methods.as_object().unwrap() {
            routes.push((path.clone(), Method::from_bytes(method.to_uppercase().as_bytes()).unwrap(), about.clone()));
        }
    }
    assert!(routes.len() > 20, "{} routes", routes.len());
    let fuzz = Fuzz { node: &node, routes, ids: Mutex::new(vec!["n1".into(), "KEY".into()]), seen: Mutex::default() };
    let half = Duration::from_secs(seconds) / 2;
    fuzz.run(half).await;
    let before = memory();
    fuzz.run(half).await;
    let grown = memory().saturating_sub(before);
    let seen = fuzz.seen.into_inner();
    let shown: Vec<String> = seen.iter().map(|(route, answers)| format!("{route}: {answers:?}")).collect();
    println!("{} MiB, {} MiB more than halfway\n{}", memory() >> 20, grown >> 20, shown.join("\n"));
    assert_eq!(seen.len(), fuzz.routes.len(), "every route is asked");
    assert!(seconds < 60 || grown < GROWTH_MAX, "{grown} bytes more than halfway");

    // The control plane lives, and applies what it is given.
    let activated = node.put(&company("the last one")).await.1;
    node.until(|health| health["applied_epoch"] == activated["epoch"]).await;
}

struct Fuzz<'a> {
    node: &'a Served,
    routes: Vec<Route>,
    /// Ids that exist, or did.
    ids: Mutex<Vec<String>>,
    /// How often each route gave each status.
    seen: Mutex<BTreeMap<String, BTreeMap<u16, usize>>>,
}

impl Fuzz<'_> {
    async fn run(&self, within: Duration) {
        let by = self.node.env.now() + within;
        join_all((0..8).map(|sender| self.send(sender, by))).await;
    }

    /// Asks one route after another until `by`.
    async fn send(&self, first: usize, by: Instant) {
        for (nth, route) in self.routes.iter().cycle().skip(first * self.routes.len() / 8).enumerate() {
            // Each sender asks its share of the routes, however slow the machine is.
            if nth >= self.routes.len().div_ceil(8) && self.node.env.now() >= by {
                return;
            }
            self.ask(route).await;
        }
    }

    fn one<'b, T>(&self, of: &'b [T]) -> &'b T {
        &of[usize::try_from(self.node.env.below(of.len() as u64)).unwrap()]
    }

    fn chance(&self, percent: u64) -> bool {
        self.node.env.below(100) < percent
    }

    /// A value for a parameter: mostly one that fits, otherwise an odd one.
    fn value(&self, parameter: &Value) -> String {
        let kind = parameter["schema"]["type"].to_string();
        if self.chance(10) {
            (*self.one(&ODD)).to_owned()
        } else if kind.contains("boolean") {
            self.chance(50).to_string()
        } else if kind.contains("integer") {
            self.node.env.below(60).to_string()
        } else {
            let ids = self.ids.lock();
            self.one(if self.chance(50) { &ids[..2] } else { &ids }).clone()
        }
    }

    /// A company in which up to two fields are empty, odd or missing.
    fn document(&self) -> Value {
        let mut document = full_company(PLANTED);
        document["name"] = format!("c{}", self.node.env.below(50)).into();
        for _ in 0..self.node.env.below(3) {
            let mut places = Vec::new();
            pointers(&document, String::new(), &mut places);
            let place = self.one(&places);
            let odd = json!(self.one(&ODD));
            let wrong = [json!(null), json!(""), json!([]), json!({}), json!(-1), json!(1e300), odd.clone(), odd];
            let (parent, key) = place.rsplit_once('/').unwrap_or_default();
            match document.pointer_mut(parent) {
                Some(Value::Object(entries)) if self.chance(20) => drop(entries.remove(key)),
                _ => *document.pointer_mut(place).unwrap() = self.one(&wrong).clone(),
            }
        }
        document
    }

    async fn ask(&self, (path, method, about): &Route) {
        let (mut url, mut query) = (path.clone(), Vec::new());
        for parameter in about["parameters"].as_array().into_iter().flatten().filter(|one| one["in"] != "header") {
            let (name, value) = (parameter["name"].as_str().unwrap(), self.value(parameter));
            assert_eq!(parameter["in"] == "path", path.contains(&format!("{{{name}}}")), "{path}: {parameter}");
            if parameter["in"] == "path" {
                // `%ff` is no UTF-8, so it stays as it is.
                let encoded = || value.bytes().map(|byte| format!("%{byte:02x}")).collect();
                let value: String = if value.starts_with('%') { value } else { encoded() };
                url = url.replace(&format!("{{{name}}}"), &value);
            // Values are shown to those who ask for them.
            } else if name != "reveal" && (parameter["required"] == true || self.chance(30)) {
                query.push((name.to_owned(), value));
            }
        }
        let mut request = self.node.request(method.clone(), &url).query(&query);
        if self.chance(90) {
            request = request.header("x-summary", "s");
        }
        if self.chance(10) {
            let tag = [format!("\"{}\"", self.one(&self.ids.lock())), "*".into(), "\"\"".into(), "x".into()];
            request = request.header(*self.one(&["if-match", "if-none-match"]), self.one(&tag));
        }
        let document = self.document();
        let body = match self.node.env.below(20) {
            0 => (*self.one(&ODD)).to_owned(),
            1 => document.to_string().chars().take(99).collect(),
            2 => String::new(),
            _ => document.to_string(),
        };
        if about.get("requestBody").is_some() || self.chance(5) {
            // JSON is YAML, too.
            let kind = *self.one(&["application/json", "application/json", "application/yaml", "x"]);
            request = request.header("content-type", kind).body(body.clone());
        }
        let what = format!("{method} {url} {query:?} {body}");
        let response = request.send().await.unwrap_or_else(|error| panic!("{what}: {error}"));
        let status = response.status();
        // A stream has no end.
        let is_stream = path == "/events/stream" && status.is_success();
        let text = if is_stream { String::new() } else { response.text().await.unwrap() };
        let answer: Value = serde_json::from_str(&text).unwrap_or_default();
        *self.seen.lock().entry(format!("{method} {path}")).or_default().entry(status.as_u16()).or_default() += 1;
        // Nothing is away here, so that any other 503 would be an internal error under another name.
        let may_be_unready =
            path == "/ready" || ["nodes_unknown", "company_outdated"].iter().any(|error| answer["error"] == *error);
        assert!(!status.is_server_error() || may_be_unready && status == 503, "{what}: {status} {text}");
        assert!(status != StatusCode::REQUEST_TIMEOUT, "{what}: no answer in time");
        assert!(!text.contains(PLANTED), "{what}: {text}");
        // `If-None-Match: *` matches the page, and that reply has no body.
        let is_unchanged = path == "/dashboard" && status == StatusCode::NOT_MODIFIED;
        if !status.is_success() && !is_unchanged {
            assert!(answer["error"].is_string() || answer["ready"].is_boolean(), "{what}: {text}");
        }
        let mut ids = self.ids.lock();
        for id in text.split('"').filter(|part| part.starts_with("cfg-") || part.starts_with("evt-")).take(2) {
            // A few of many are enough.
            if ids.len() < 40 {
                ids.push(id.to_owned());
            } else {
                let place = 2 + usize::try_from(self.node.env.below(38)).unwrap();
                ids[place] = id.to_owned();
            }
        }
    }
}

/// The memory of this process in bytes, or 0 where the system does not say.
fn memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok()).unwrap_or_default() << 10
}
