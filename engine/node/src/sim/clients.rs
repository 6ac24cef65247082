//! Senders and an operator. They use the API of any node, and try another one after a failure.
//!
//! Uses `world`. Tests: `batch`.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use serde_json::{Map, Value, json};

use super::SECOND;
use super::outside::conversation;
use super::process::TOKEN;
use super::world::{NODES, World};

impl World {
    /// Calls a route, such as `POST /config/undo`. The status is 0 without a reply.
    pub(super) async fn call(&self, host: usize, route: &str, body: Value) -> (u16, Value) {
        let (method, path) = route.split_once(' ').unwrap();
        let request = Request::builder().method(method).uri(path).header("authorization", format!("Bearer {TOKEN}"));
        let request = request.header("content-type", "application/json").header("x-summary", "simulated");
        let request = request.body(if body.is_null() { Body::empty() } else { body.to_string().into() }).unwrap();
        self.note(format_args!("client > n{host} {route} {}", body["id"]));
        let served = self.process(host).map(|process| {
            let (router, link) = (TowerToHyperService::new(process.router.clone()), process.link.clone());
            process.life.runtime.spawn(async move {
                let (head, body) = router.call(request).await.unwrap().into_parts();
                let body = serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap_or(Value::Null);
                (!link.has_ended()).then(|| (head.status.as_u16(), body))
            })
        });
        let reply = self.draws.within(self.draws.now() + SECOND * 15, async { served?.await.ok()? }).await;
        let (status, reply) = reply.ok().flatten().unwrap_or_default();
        self.note(format_args!("client < n{host} {route} {} {status} {reply}", body["id"]));
        let is_possible = matches!(status, 0 | 200..300 | 409 | 503) || reply["error"] == "no_such_node";
        self.checks().expect(is_possible, format_args!("replies: {status} for {route}"));
        (status, reply)
    }

    async fn call_any(&self, route: &str, body: Value) -> (u16, Value) {
        self.call(self.below(NODES), route, body).await
    }

    /// Sends a message through one node after another, until one accepts it or the sender gives up.
    pub(super) async fn send(&self, seat: usize, id: &str) {
        let (route, first) = (format!("POST /seats/s{seat}/messages"), self.below(NODES));
        let message = json!({"id": id, "text": format!("<{id}>"), "conversation": conversation(id)});
        for host in first..first + 2 * NODES {
            if self.call(host % NODES, &route, message.clone()).await.0 == 202 {
                self.checks().seen.asking.extend(id.starts_with('a').then(|| (seat, id.to_owned())));
                self.checks().seen.accepted.insert(id.to_owned());
                return;
            }
            self.brokers.net().reach("retry_through_another_node");
            self.sleep(self.up_to(SECOND)).await;
        }
    }

    /// Activates a new company, with a day's ceiling for all seats or without one. Returns whether a node confirmed that.
    pub(super) async fn activate(&self, ceiling: Option<u64>) -> bool {
        let role = |seat| (format!("s{seat}"), json!({"asks": [format!("s{}", (seat + 1) % self.plan.seats)]}));
        let mut company = json!({
            "name": "Simulated",
            "providers": {"main": {"base_url": "http://provider.invalid/v1", "model": format!("m{}", self.now().as_millis())}},
            "mcp_servers": {"shop": {"url": "http://tool.invalid/mcp"}},
            "roles": Map::from_iter((0..self.plan.seats).map(role)),
        });
        for role in company["roles"].as_object_mut().unwrap().values_mut().filter(|_| self.plan.lanes > 1) {
            role["concurrent_conversations"] = self.plan.lanes.into();
        }
        if let Some(cap) = &self.checks().seen.cap {
            company["budget"] = json!({"month": cap.ceiling, "reserve": true});
            company["providers"]["main"]["body"] = json!({"max_tokens": 100});
        } else if let Some(ceiling) = ceiling {
            company["budget"] = json!({"day": ceiling});
            company["roles"]["s0"]["budget"] = json!({"day": ceiling / 4});
        }
        let Some(epoch) = self.call_any("PUT /config", company).await.1["epoch"].as_u64() else { return false };
        let before = std::mem::replace(&mut self.checks().seen.activated, epoch);
        self.checks().expect(epoch > before, format_args!("tokens: the epoch {epoch} came after {before}"));
        true
    }

    pub(super) async fn pause(&self, seat: &str, stop_turn: bool) {
        let (_, reply) =
            self.call_any(&format!("POST /seats/{seat}/pause"), json!({"why": "a test", "stop_turn": stop_turn})).await;
        if reply["confirmed"] == true && self.checks().seat(seat).is_paused {
            self.checks().seat(seat).turns_left = Some(u32::from(reply["has_turn"] == true) * self.plan.lanes);
            self.brokers.net().reach("confirmed_pause");
        }
    }

    /// Resumes the paused seats, and starts the braked ones.
    pub(super) async fn release_seats(&self) {
        for seat in (0..self.plan.seats).map(|seat| format!("s{seat}")) {
            if self.checks().seat(&seat).is_paused {
                self.call_any(&format!("POST /seats/{seat}/resume"), Value::Null).await;
            }
            if self.checks().seat(&seat).is_braked {
                let (status, _) = self.call_any(&format!("POST /seats/{seat}/retry"), Value::Null).await;
                self.checks().seat(&seat).is_braked = matches!(status, 0 | 503);
            }
        }
    }

    /// The host whose running process holds a seat.
    pub(super) fn holder(&self, seat: usize) -> Option<usize> {
        let mut running = (0..NODES)
            .filter(|host| self.hosts[*host].stands_until.get() <= self.now())
            .filter_map(|host| self.process(host));
        let handle = format!("s{seat}");
        running
            .find(|it| it.seats.borrow().iter().any(|(seat, _)| seat.handle() == handle && !seat.is_fenced()))
            .map(|it| it.host)
    }

    /// Waits until each seat has had a holder, for two TTLs at most.
    ///
    /// After a jump of the clock, a bound seat without a record must wait as long as the jump. It then gets one more TTL.
    pub(super) async fn until_held(&self) {
        let (mut free, began, ttl) = (Vec::from_iter(0..self.plan.seats), self.now(), self.plan.ttl);
        let guard_ends = |(at, length): &(Duration, Duration)| Some(*at + self.plan.seat_ttl?.0.min(*length));
        loop {
            free.retain(|seat| self.holder(*seat).is_none());
            if free.is_empty() {
                return;
            }
            let by = self.checks().seen.jumps.iter().filter_map(guard_ends).fold(began + ttl, Duration::max) + ttl;
            let is_in_time = self.now() < by;
            self.checks().expect(is_in_time, format_args!("recovery: each seat is held within {:?}", by - began));
            self.sleep(SECOND / 4).await;
        }
    }

    /// Gives the new fleet its company.
    pub(super) async fn bring_up(&self) {
        self.until("a company is active", SECOND * 30, async || self.activate(None).await).await;
        self.until_held().await;
    }

    /// Removes what holds work back, until the inboxes are empty and the `sound` nodes have one company.
    pub(super) async fn until_worked(&self, sound: &[usize]) {
        let is_worked = async || {
            self.release_seats().await;
            let applied = self.checks().seen.applied;
            let activated = self.checks().seen.activated;
            // An activation with a ceiling has landed late.
            if applied.iter().any(|epoch| *epoch > activated) {
                self.activate(None).await;
            }
            let waits = self
                .brokers
                .net()
                .records("crewlet_inbox")
                .unwrap()
                .iter()
                .any(|(key, it)| key.as_str().starts_with("wait.") && it.value.is_some());
            !waits && sound.iter().all(|host| applied[*host] == activated)
        };
        self.until("the inboxes empty under one company", SECOND * 300, is_worked).await;
    }

    /// Each sender whose message caused an ask gets the reply to an answer, which has come with its question.
    async fn check_final_replies(&self, host: usize) {
        let asking = self.checks().seen.asking.clone();
        for (seat, id) in asking {
            let (route, mut reply) = (format!("GET /seats/s{seat}/messages/{id}?final=true"), Value::Null);
            self.until("a node shows an outcome", SECOND * 60, async || {
                reply = self.call(host, &route, Value::Null).await.1;
                reply["outcome"].is_object()
            })
            .await;
            // Messages of one turn share their final reply, so it may be about another ask of the conversation.
            let about: Vec<String> = serde_json::from_str(reply["outcome"]["reply"].as_str().unwrap_or("[]")).unwrap();
            let is_own =
                about.last().is_some_and(|asked| asked.starts_with("ta") && conversation(asked) == conversation(&id));
            self.checks()
                .expect(is_own || reply["outcome"]["end"] == "dead_letter", format_args!("final: {id} has {reply}"));
        }
    }

    /// Makes the last checks, when all work is done.
    pub(super) async fn finish(&self, sound: &[usize]) {
        self.until_worked(sound).await;
        let names: Vec<_> = sound.iter().filter_map(|host| Some(self.process(*host)?.name.clone())).collect();
        self.checks().at_rest(&names);
        self.check_final_replies(sound[0]).await;
    }
}
