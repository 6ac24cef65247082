//! Calls every route of a real node, and notes the fields of its replies, its events and its metrics.
//!
//! Each reply must fit the OpenAPI description. A new route needs a call here, and the test says so.

use nodeproto::api::fleet::BrakedView;
use nodeproto::api::secrets::NotResealed;
use nodeproto::company::Preview;
use nodeproto::fault::Fault;
use nodeproto::posture::Decision;
use nodeproto::record::change::FleetChange;
use nodeproto::record::delivery::{DeadLetter, Full};
use nodeproto::record::outcome::ToolCall;
use nodeproto::wait::{Group, SeatWork};
use regex::Regex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value::Null;
use serde_json::{Value, json};

use crate::described::Strict;
use crate::node::Node;
use crate::{Facts, schema};

const EVENTS: [&str; 9] = [
    "config_reloaded",
    "config_revision_applied",
    "config_revision_confirmed",
    "config_revision_undone",
    "operator_action",
    "secret_revealed",
    "secret_unset",
    "turn_ended",
    "turn_trigger_skipped",
];

pub(crate) struct Tour {
    pub(crate) openapi: Value,
    pub(crate) facts: Facts,
}

struct Guide {
    node: Node,
    described: Strict,
    facts: Facts,
    /// Each route, a pattern of its requests, and whether it was called.
    routes: Vec<(String, Regex, bool)>,
}

pub(crate) async fn take() -> Tour {
    let node = Node::start().await;
    let openapi = node.send("GET /openapi.json", &Null, 200).await;
    let placeholder = Regex::new(r"\{[a-z]+\}").unwrap();
    let routes = schema::operations(&openapi).into_iter().map(|(route, _)| {
        let requests = Regex::new(&format!(r"^{}(\?.*)?$", placeholder.replace_all(&route, "[^/]+"))).unwrap();
        (route, requests, false)
    });
    let mut guide = Guide { node, routes: routes.collect(), described: Strict::new(&openapi), facts: Facts::new() };
    guide.configure().await;
    guide.back_up().await;
    guide.work().await;
    guide.coordinate().await;
    guide.observe().await;
    guide.register().await;
    guide.rare_fields();
    guide.call("GET /store", Null, 200).await;
    guide.call("PUT /store/retention", json!({"retention_seconds": 1, "force": true}), 409).await;
    guide.call("POST /members/n3/lead", Null, 409).await;
    guide.call("POST /members/n3/retire", Null, 409).await;
    guide.call("POST /nodes/n1/drain?force=true", Null, 202).await;
    let missed: Vec<&String> = guide.routes.iter().filter(|(.., called)| !called).map(|(route, ..)| route).collect();
    assert!(missed.is_empty(), "the tour does not call {missed:?}");
    let seen = guide.node.seen.take();
    let seen = seen.iter().filter(|seen| seen.request != "GET /openapi.json");
    let seen: Vec<_> = seen.map(|seen| (guide.route(&seen.request), seen)).collect();
    guide.described.exchanges(seen);
    Tour { openapi, facts: guide.facts }
}

impl Guide {
    /// Marks the route of a request as called, and returns it.
    fn route(&mut self, request: &str) -> String {
        let found = self.routes.iter_mut().find(|(_, requests, _)| requests.is_match(request));
        let (route, _, called) = found.unwrap_or_else(|| panic!("the API describes no route for {request}"));
        *called = true;
        route.clone()
    }

    fn note(&mut self, request: &str, status: u16, reply: &Value) {
        let route = self.route(request);
        if !reply.is_string() {
            let scope = format!("{route} {status}");
            self.facts.extend(schema::of_value(&scope, "", reply));
        }
    }

    async fn call(&mut self, request: &str, body: Value, status: u16) -> Value {
        let reply = self.node.send(request, &body, status).await;
        self.note(request, status, &reply);
        reply
    }

    /// Notes only the reply that meets the condition, so that every run notes the same fields.
    async fn until(&mut self, request: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let reply = self.node.until(request, holds).await;
        self.note(request, 200, &reply);
        reply
    }

    async fn activate(&mut self, request: &str, body: Value) -> String {
        let active = self.call(request, body, 201).await;
        let (revision, epoch) = (active["revision_id"].as_str().unwrap(), &active["epoch"]);
        let rollout = format!("GET /config/rollout?revision={revision}&epoch={epoch}");
        self.until(&rollout, |rollout| rollout["progress"] == "converged").await;
        revision.to_owned()
    }

    async fn configure(&mut self) {
        let company = json!({
            "name": "Acme",
            "budget": {"day": 1_000_000},
            "providers": {"p": {"base_url": self.node.provider, "model": "m", "api_keys": ["${KEY}"]}},
            "mcp_servers": {"broken": {"command": "false", "shared": true}},
            "integrations": {"shop": {"seat": "alpha", "signing_secret": "${KEY}"}},
            "roles": {
                // A turn would wait for the broken server.
                "alpha": {"budget": {"day": 1_000_000}, "tools": []},
                "far": {"budget": {"reserve": true}, "body": {"max_tokens": 9}, "placement": {"labels": {"zone": "b"}}},
            },
        });
        self.call("GET /ready", Null, 503).await;
        for name in ["KEY", "OTHER"] {
            self.call(&format!("PUT /secrets/{name}"), json!("a secret value"), 204).await;
        }
        self.call("DELETE /secrets/OTHER", Null, 204).await;
        self.call("GET /secrets?reveal=true", Null, 200).await;
        self.call("PUT /config", json!({"name": [7]}), 422).await;
        let first = self.activate("PUT /config", company.clone()).await;
        self.activate("PATCH /config?confirm_within=600", json!({"name": "Undone"})).await;
        self.activate("POST /config/undo", Null).await;
        let last = self.activate("PATCH /config?confirm_within=600", json!({"name": "Confirmed"})).await;
        self.call("POST /config/confirm", Null, 200).await;
        self.activate(&format!("POST /config/revisions/{first}/revert"), Null).await;
        self.activate("POST /config/reload", Null).await;
        self.activate(&format!("POST /config/revisions/{first}/activate"), Null).await;
        self.call("GET /config/export?reveal=true", Null, 200).await;
        self.call("GET /config/revisions?limit=10", Null, 200).await;
        self.call(&format!("GET /config/revisions/{last}"), Null, 200).await;
        self.call(&format!("GET /config/revisions/{last}/diff"), Null, 200).await;
        self.call("POST /rekey", Null, 200).await;
        self.call("DELETE /keys/lost", Null, 404).await;

        let mut next = company;
        (next["budget"], next["mcp_servers"]) = (json!({"day": 5}), json!({"own": {"command": "false"}}));
        next["roles"] = json!({"alpha": {"budget": {"day": 5}, "placement": {"labels": {"zone": "a"}}}, "new": {}});
        self.call("PUT /config?dry_run=true", next.clone(), 200).await;
        self.call("POST /config/plan", next, 200).await;
        // These replies are the company document and its schema, whose keys are facts of their own.
        for request in ["GET /config", "GET /config/schema"] {
            self.node.send(request, &Null, 200).await;
            self.route(request);
        }
    }

    /// The store has data, so a restore cannot begin.
    async fn back_up(&mut self) {
        self.call("GET /backup/secrets", Null, 200).await;
        self.call("POST /backup-keys", json!([]), 200).await;
        self.call("PUT /backup-record", json!(nodeproto::backup::Manifest::default()), 400).await;
        self.call("PUT /restore/7", json!(nodeproto::backup::Manifest::default()), 400).await;
        self.call("PUT /restore/7/secrets/0", Null, 400).await;
        self.call("POST /restore/7/finish", Null, 400).await;
    }

    async fn work(&mut self) {
        self.call("POST /seats/alpha/messages", json!({"text": "Hello", "id": "m1"}), 202).await;
        self.node.until("GET /query/events?type=turn_ended", |page| page["events"][0].is_object()).await;
        self.until("GET /seats/alpha/messages/m1?wait=5", |message| message["outcome"]["reply"].is_string()).await;
        self.call("POST /seats/alpha/messages", json!({"text": "Hi", "id": "c1", "conversation": "c"}), 202).await;
        self.until("GET /seats/alpha/messages/c1?wait=5&final=true", |message| message["final_id"].is_string()).await;
        for route in ["GET /seats/alpha/conversations", "GET /seats/alpha/conversations/c", "DELETE /conversations/c"] {
            self.call(route, Null, 200).await;
        }
        self.call("DELETE /conversations/c?all=true", Null, 200).await;
        self.call("POST /seats/alpha/pause", json!({"why": "a tour"}), 200).await;
        self.call("POST /seats/alpha/messages", json!({"text": "Later", "id": "m2"}), 202).await;
        self.call("POST /seats/alpha/messages", json!({"text": "Later", "id": "m2"}), 202).await;
        self.call("POST /seats/alpha/messages", json!({"text": "Again", "id": "m2"}), 422).await;
        self.call("GET /seats/alpha/messages/m2", Null, 200).await;
        self.until("GET /seats/alpha/log", |log| log["exchanges"][0].is_object()).await;
        self.call("POST /seats/alpha/drop", json!({"waiting": true}), 200).await;
        self.until("GET /query/fleet", |fleet| {
            let has_failed = fleet["nodes"][0]["mcp"][0]["error"].is_string();
            has_failed && ["seats", "duties", "paused"].iter().all(|list| fleet[list][0].is_object())
        })
        .await;
        self.call("GET /query/seats/alpha/placement", Null, 200).await;
        self.call("POST /seats/alpha/resume", Null, 204).await;
        self.call("POST /seats/alpha/retry", Null, 409).await;
        self.call("POST /webhooks/shop", json!("unsigned"), 401).await;
        self.call("POST /webhooks/shop", json!("signed"), 202).await;
        self.call("GET /dead-letters", Null, 200).await;
        self.call("POST /dead-letters/alpha/m1/replay", Null, 404).await;
    }

    async fn coordinate(&mut self) {
        let lease = self.call("POST /leases/tour/acquire", json!({"ttl_ms": 3_600_000}), 200).await;
        let lease = json!({"token": lease["token"], "secret": lease["secret"]});
        self.call("POST /leases/tour/acquire", json!({}), 409).await;
        self.call("GET /leases", Null, 200).await;
        self.call("GET /leases/tour", Null, 200).await;
        for status in [200, 409] {
            self.call("POST /leases/tour/renew", lease.clone(), status).await;
            self.call("POST /leases/tour/release", lease.clone(), status).await;
        }
        let lease = self.call("POST /leases/taken/acquire", json!({"value": "port 80"}), 200).await;
        let proof = json!({"name": "taken", "token": lease["token"], "secret": lease["secret"]});
        for status in [200, 409] {
            self.call("POST /leases/renew", json!({"leases": [proof]}), 200).await;
            self.call("POST /leases/taken/bar", json!({"token": lease["token"]}), status).await;
            self.call("GET /leases", Null, 200).await;
            self.call("POST /leases/taken/end", json!({"token": lease["token"], "force": true}), status).await;
        }
        self.call("POST /budgets/charge", json!({"tokens": 1, "seat": "alpha", "id": "c1"}), 200).await;
        self.call("POST /budgets/reserve", json!({"tokens": 2_000_000, "seat": "far", "id": "r1"}), 409).await;
        self.call("POST /budgets/reserve", json!({"tokens": 2, "seat": "far", "id": "r1"}), 200).await;
        self.call("GET /budgets/spent?seat=alpha", Null, 200).await;
        self.call("POST /budgets/settle", json!({"tokens": 1, "id": "r1"}), 200).await;
    }

    async fn observe(&mut self) {
        for path in ["health", "ready", "budgets", "query/nodes/n1/stop"] {
            self.call(&format!("GET /{path}"), Null, 200).await;
        }
        self.call("GET /config/rollout/active", Null, 200).await;
        self.call("GET /query/scheduled-runs", Null, 200).await;
        self.call("GET /dashboard", Null, 200).await;
        // A stream has no end, so the tour notes its refusal.
        self.call("GET /events/stream?views=none", Null, 400).await;
        self.until("GET /query/nodes/n1/posture", |reply| reply["text"].is_string()).await;
        self.until("GET /query/changes", |reply| reply.to_string().contains("seat_paused")).await;
        for kind in EVENTS {
            let page =
                self.until(&format!("GET /query/events?type={kind}"), |page| page["events"][0].is_object()).await;
            let request = format!("GET /events/{}", page["events"][0]["id"].as_str().unwrap());
            let mut event = self.node.send(&request, &Null, 200).await;
            self.facts.extend(schema::of_value(&format!("event {kind}"), "", &event["payload"].take()));
            self.note(&request, 200, &event);
        }

        let metrics = self.call("GET /metrics", Null, 200).await;
        let label = Regex::new(r#"[{,]([a-z_]+)=""#).unwrap();
        let mut name = "";
        for line in metrics.as_str().unwrap().lines() {
            if let Some((metric, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
                name = metric;
                self.facts.insert(format!("metric {name}: {kind}"));
            }
            self.facts.extend(label.captures_iter(line).map(|found| format!("metric {name}: label {}", &found[1])));
        }
    }

    /// The provider is no sender, so the registration fails.
    async fn register(&mut self) {
        self.call("POST /integrations/shop/disconnect", Null, 409).await;
        let shop = json!({"register": {"url": format!("{}/hooks", self.node.provider)}});
        self.activate("PATCH /config", json!({"public_url": "https://a.example", "integrations": {"shop": shop}}))
            .await;
        for verb in ["disconnect", "connect"] {
            let is_complete = |shop: &Value| shop["phase"] == "failing" && shop["dropped"].is_object();
            self.until("GET /integrations", |reply| is_complete(&reply["integrations"][0])).await;
            self.call(&format!("POST /integrations/shop/{verb}"), Null, 202).await;
        }
    }

    /// Some fields need a crash or minutes of failures. Their types read a reply of the release, and write it again.
    fn rare_fields(&mut self) {
        let at = "2026-01-01T00:00:00Z";
        let braked = json!({"seat": "a", "until": at, "ended": ["n1"]});
        self.rewrite::<BrakedView>("GET /query/fleet", "braked[]", &braked);
        self.rewrite::<BrakedView>("GET /query/seats/a/placement", "braked", &braked);
        let wait = json!({"reason": "keys", "why": "a", "since": at});
        let group = json!({"reason": "keys", "why": "a", "since": at, "count": 1, "seats": ["a"]});
        self.rewrite::<Group>("GET /query/fleet", "nodes[].waits[]", &group);
        let work = json!({"running": ["m"], "wait": wait, "held_back": "a"});
        self.rewrite::<SeatWork>("GET /query/seats/a/placement", "work", &work);
        let full = json!({"limit": "webhooks", "integration": "a", "waiting": 1, "most": 1});
        self.rewrite::<Full>("GET /query/fleet", "inbox_full[]", &full);
        let fault = json!({"kind": "disk", "subject": "n1", "detail": "a", "since": at});
        self.rewrite::<Fault>("GET /health", "faults[]", &fault);
        let missing = json!({"role": "workers", "detail": "a"});
        self.rewrite::<nodeproto::presence::MissingRole>("GET /query/fleet", "missing_roles[]", &missing);
        let run = json!({"seat": "a", "schedule": "b", "delivery": "c", "due_at": at, "fired_at": at, "node": "n1"});
        self.rewrite::<nodeproto::runs::Run>("GET /query/scheduled-runs", "runs[]", &run);
        let call = json!({"id": "a", "tool": "b", "result": "ok"});
        self.rewrite::<ToolCall>("GET /seats/a/messages/m", "outcome.calls[]", &call);
        self.rewrite::<NotResealed>("POST /rekey", "left[]", &json!({"what": "a", "why": "b"}));
        let letter =
            json!({"seat": "a", "id": "m", "from": "b", "text": "c", "at": at, "error": "d", "given_up_at": at});
        self.rewrite::<DeadLetter>("GET /dead-letters", "dead_letters[]", &letter);
        let change = json!({"node": "n1", "at": at, "kind": "node_lost", "names": ["a"], "more": 1, "why": "b"});
        self.rewrite::<FleetChange>("GET /query/changes", "changes[]", &change);
        let mut plan = json!(Preview::default());
        plan["before_unreadable"] = true.into();
        self.rewrite::<Preview>("POST /config/plan", "", &plan);
        for next in [
            json!({"step": "attempt", "number": 1, "after": 1, "on_failure": "shed"}),
            json!({"step": "end", "on_failure": "shed", "on_grace": {"after": 1, "posture": "shed"}}),
        ] {
            let evidence = json!({
                "epoch": 2, "applied": 1, "late": 1, "failures": [{"error": "a", "age": 1}],
                "running": {"epoch": 2, "age": 1}, "reports": [{"node": "n2", "status": "ok", "age": 1}],
            });
            let decision = json!({"posture": "shed", "rule": "peer_applied", "evidence": evidence, "next": next});
            self.rewrite::<Decision>("GET /query/nodes/n1/posture", "decision", &decision);
        }
    }

    fn rewrite<T: Serialize + DeserializeOwned>(&mut self, request: &str, path: &str, sample: &Value) {
        let read: T = serde_json::from_value(sample.clone()).unwrap_or_else(|error| panic!("{request}: {error}"));
        let (route, written) = (self.route(request), json!(read));
        self.described.part(&route, path, &written);
        self.facts.extend(schema::of_value(&format!("{route} 200"), path, &written));
    }
}
