//! Posts messages to random seats through the API of the nodes, and answers their turns with the scripted provider.
//!
//! Two turns of one seat at once are an anomaly. Uses [`crate::nodes::provider`]. Tests: at the end of this file.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet::client::Client;
use crewlet::config::{Api, Settings};
use crewlet::http::auth::Tokens;
use engine::env::Instant;
use parking_lot::Mutex;
use serde_json::{Value, json};
use testbed::free_port;
use testbed::node::REQUEST_TIMEOUT;
use testbed::provider::Provider;

use super::handle;
use crate::harness::run::Run;
use crate::harness::target::Unavailable;
use crate::measure::recorder::{Outcome, Started};
use crate::nodes::load::secret;
use crate::nodes::node;
use crate::nodes::provider::{self, Answers, Call, numbers};
use crate::support::rate::Rate;

/// How many nodes have an API.
const WITH_API: usize = 3;

/// The provider's mean time for an answer.
const LATENCY: Duration = Duration::from_millis(500);

pub(super) struct Messages {
    clients: Vec<Client>,
    provider: Provider,
    account: Arc<Mutex<Account>>,
}

#[derive(Default)]
struct Account {
    /// The seat of each message, and its operation until the provider gets it.
    messages: Vec<(usize, Option<Started>)>,
    /// When the last call of each seat ended.
    ended: HashMap<usize, Instant>,
}

impl Account {
    /// Adds a call that has just ended. Returns whether it ran beside an earlier call of its seat.
    fn add(&mut self, call: &Call) -> bool {
        let mut seat = None;
        for number in numbers(&call.asked) {
            let Some((of, started)) = self.messages.get_mut(number) else { continue };
            seat = Some(*of);
            if let Some(started) = started.take() {
                started.finish(Outcome::Ok, call.from, 0);
            }
        }
        seat.and_then(|seat| self.ended.insert(seat, call.to)).is_some_and(|ended| call.from < ended)
    }
}

impl Messages {
    /// Starts the provider, and gives the first nodes an API.
    pub(super) async fn start(run: &Run, nodes: &mut [Settings]) -> Result<Messages, Unavailable> {
        let token = secret();
        let http = testbed::node::http(None, REQUEST_TIMEOUT)?;
        let mut clients = Vec::new();
        for settings in nodes.iter_mut().take(WITH_API) {
            let host = "127.0.0.1".to_owned();
            let port = free_port()?;
            let tokens = Tokens::new([("loadgen", &*token)]);
            clients.push(Client::new(&http, &format!("http://{host}:{port}"), Some(&token)));
            settings.api = Some(Api { host, port, tokens, anonymous_read: false, own_token: None });
        }
        let account = Arc::<Mutex<Account>>::default();
        let found = run.found.clone();
        let calls = account.clone();
        let ended = move |call: Call| {
            if calls.lock().add(&call) {
                tracing::error!(check = "beside", detail = "a seat had two turns at once", "company_wrong");
                found.lock().company_wrong += 1;
            }
        };
        let provider = provider::start(run.env.clone(), 0, Answers::after(LATENCY), false, ended).await?;
        Ok(Messages { clients, provider, account })
    }

    /// The provider's entry in the company document.
    pub(super) fn provider(&self) -> Value {
        json!({"base_url": self.provider.url, "model": "scripted"})
    }

    /// Sends messages at the rate `turns` for each of the seats, until `run` is over.
    pub(super) async fn send_all(self: Arc<Self>, run: Arc<Run>, seats: usize, turns: Rate) {
        let first = run.env.now();
        let rate = turns.of_each(seats as u64);
        run.open_loop("send", |number| first + rate.offset(number), |_, due| self.send(&run, seats, due)).await;
    }

    async fn send(&self, run: &Run, seats: usize, due: Instant) {
        let Run { env, recorder, .. } = run;
        let seat = env.below(seats as u64) as usize;
        let [sending, delivering] = ["send", "deliver"].map(|op| recorder.op(op).arrival(due).start(env.now()));
        let number = {
            let messages = &mut self.account.lock().messages;
            messages.push((seat, Some(delivering)));
            messages.len() - 1
        };
        let sent = node::send(&self.clients[number % self.clients.len()], &handle(seat), number).await;
        sending.finish(sent.map_or(Outcome::Unknown, |_| Outcome::Ok), env.now(), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn call_beside_another_of_its_seat_is_found() {
        let began = engine::env::Env::seeded(1).now();
        let mut account = Account { messages: vec![(0, None), (1, None), (0, None), (0, None)], ..Account::default() };
        let mut add = |message: usize, from: u64, to: u64| {
            let [from, to] = [from, to].map(|second| began + Duration::from_secs(second));
            let asked = format!("#{message}");
            account.add(&Call { to, ..Call::unanswered(asked, from) })
        };
        assert_eq!([add(0, 0, 2), add(1, 1, 3), add(2, 2, 4), add(3, 3, 5)], [false, false, false, true]);
    }
}
