//! Posts messages to random seats through the API of the nodes, and answers their turns with the scripted provider.
//!
//! Two turns of one seat at once are an anomaly. Uses [`crate::provider`]. Tests: at the end of this file.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crewlet::config::{Api, Settings};
use crewlet::http::auth::Tokens;
use engine::env::{Env, Instant};
use parking_lot::Mutex;
use reqwest::Client;
use serde_json::{Value, json};

use super::handle;
use crate::company::node::{self, free_port};
use crate::provider::{Answers, Call, Provider, numbers};
use crate::rate::Rate;
use crate::recorder::{Outcome, Started};
use crate::run::Run;
use crate::target::Unavailable;

/// How many nodes have an API.
const WITH_API: usize = 3;

/// The provider's mean time for an answer.
const LATENCY: Duration = Duration::from_millis(500);

pub(super) struct Messages {
    http: Client,
    urls: Vec<String>,
    token: String,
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
        // The run's own randomness repeats with its seed.
        let token = format!("{:016x}{:016x}", Env::system().random(), Env::system().random());
        let mut urls = Vec::new();
        for settings in nodes.iter_mut().take(WITH_API) {
            let (host, port, tokens) = ("127.0.0.1".to_owned(), free_port()?, Tokens::new([("loadgen", &*token)]));
            urls.push(format!("http://{host}:{port}"));
            settings.api = Some(Api { host, port, tokens, anonymous_read: false, own_token: None });
        }
        let (account, found) = (Arc::<Mutex<Account>>::default(), run.found.clone());
        let calls = account.clone();
        let ended = move |call: Call| {
            if calls.lock().add(&call) {
                tracing::error!(check = "beside", detail = "a seat had two turns at once", "company_wrong");
                found.lock().company_wrong += 1;
            }
        };
        let provider = Provider::start(run.env.clone(), 0, Answers::after(LATENCY), false, ended).await?;
        Ok(Messages { http: node::client()?, urls, token, provider, account })
    }

    /// The provider's entry in the company document.
    pub(super) fn provider(&self) -> Value {
        json!({"base_url": self.provider.url, "model": "scripted"})
    }

    /// Sends messages at the rate `turns` for each of the seats, until `run` is over.
    pub(super) async fn send_all(self: Arc<Self>, run: Arc<Run>, seats: usize, turns: Rate) {
        let (first, rate) = (run.env.now(), turns.of_each(seats as u64));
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
        let to = (&*self.urls[number % self.urls.len()], &*self.token);
        let is_accepted = node::send(&self.http, to, &handle(seat), number).await;
        sending.finish(if is_accepted { Outcome::Ok } else { Outcome::Unknown }, env.now(), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn call_beside_another_of_its_seat_is_found() {
        let began = Env::seeded(1).now();
        let mut account = Account { messages: vec![(0, None), (1, None), (0, None), (0, None)], ..Account::default() };
        let mut add = |message: usize, from: u64, to: u64| {
            let [from, to] = [from, to].map(|second| began + Duration::from_secs(second));
            let asked = format!("#{message}");
            account.add(&Call { to, ..Call::unanswered(asked, from) })
        };
        assert_eq!([add(0, 0, 2), add(1, 1, 3), add(2, 2, 4), add(3, 3, 5)], [false, false, false, true]);
    }
}
