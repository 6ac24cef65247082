//! The routes as typed calls. `docs/reference/routes.md` describes each.

use coordproto::record::charge::Spent;
use nodeproto::api::budgets::{BudgetView, ChargeBudget};
use nodeproto::api::config::Active;
use nodeproto::api::fleet::FleetView;
use nodeproto::api::messages::{Accepted, DeadLetters, Message, MessageState};
use nodeproto::api::node::{Health, StopCheck};
use nodeproto::api::seats::{SeatLog, SeatPlacement};
use reqwest::{Method, RequestBuilder, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{CallError, Client, RawReply, segment};

async fn call<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, CallError> {
    let reply = RawReply::to(request).await?;
    if !reply.status.is_success() {
        return Err(CallError::Status(reply.into()));
    }
    reply.json().map_err(|error| CallError::Unreadable(reply.url, error))
}

fn seat_path(seat: &str, below: &str) -> String {
    format!("/seats/{}/{below}", segment(seat))
}

impl Client {
    /// Any route, such as `PUT /store/retention`, with a body of JSON unless that is null.
    pub async fn route(&self, route: &str, headers: &[(&str, &str)], body: &Value) -> Result<Value, CallError> {
        let (method, path) = route.split_once(' ').expect("a route begins with its method");
        let request = self.request(method.parse().expect("it is a method"), path);
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, value.as_bytes()));
        call(if body.is_null() { request } else { request.json(body) }).await
    }

    pub async fn health(&self) -> Result<Health, CallError> {
        call(self.request(Method::GET, "/health")).await
    }

    pub async fn fleet(&self) -> Result<FleetView, CallError> {
        call(self.request(Method::GET, "/query/fleet")).await
    }

    pub async fn check_stop(&self, node: &str) -> Result<StopCheck, CallError> {
        call(self.request(Method::GET, &format!("/query/nodes/{}/stop", segment(node)))).await
    }

    pub async fn activate(&self, company: &Value, summary: &str) -> Result<Active, CallError> {
        call(self.request(Method::PUT, "/config").header("X-Summary", summary.as_bytes()).json(company)).await
    }

    pub async fn reload(&self) -> Result<Active, CallError> {
        call(self.request(Method::POST, "/config/reload")).await
    }

    pub async fn budgets(&self) -> Result<Vec<BudgetView>, CallError> {
        call(self.request(Method::GET, "/budgets")).await
    }

    pub async fn charge(&self, charge: &ChargeBudget) -> Result<Spent, CallError> {
        call(self.request(Method::POST, "/budgets/charge").json(charge)).await
    }

    pub async fn placement(&self, seat: &str) -> Result<SeatPlacement, CallError> {
        call(self.request(Method::GET, &format!("/query{}", seat_path(seat, "placement")))).await
    }

    pub async fn seat_log(&self, seat: &str, limit: usize) -> Result<SeatLog, CallError> {
        call(self.request(Method::GET, &seat_path(seat, "log")).query(&[("limit", limit)])).await
    }

    pub async fn retry(&self, seat: &str) -> Result<(), CallError> {
        call(self.request(Method::POST, &seat_path(seat, "retry"))).await
    }

    pub async fn dead_letters(&self) -> Result<DeadLetters, CallError> {
        call(self.request(Method::GET, "/dead-letters")).await
    }

    pub async fn replay(&self, seat: &str, id: &str) -> Result<(), CallError> {
        call(self.request(Method::POST, &format!("/dead-letters/{}/{}/replay", segment(seat), segment(id)))).await
    }

    pub async fn send(&self, seat: &str, message: &Message) -> Result<Accepted, CallError> {
        call(self.request(Method::POST, &seat_path(seat, "messages")).json(message)).await
    }

    /// `None` for a message that the fleet does not know.
    pub async fn message(&self, seat: &str, id: &str) -> Result<Option<MessageState>, CallError> {
        match call(self.request(Method::GET, &seat_path(seat, &format!("messages/{}", segment(id))))).await {
            Err(CallError::Status(reply)) if reply.status == StatusCode::NOT_FOUND => Ok(None),
            state => state.map(Some),
        }
    }
}
