//! The testbed's provider with a test's script. It keeps every request.

use std::sync::Arc;

use engine::env::Env;
use parking_lot::Mutex;
use testbed::provider::{Count, Model, Pace};
pub use testbed::provider::{Reply, Request};

type Answer = dyn FnMut(&Request) -> Reply + Send;

struct Script {
    answer: Mutex<Box<Answer>>,
    requests: Mutex<Vec<Request>>,
}

impl Model for Script {
    fn reply(&self, request: &Request, _: &Count) -> (Reply, u64) {
        let (reply, mut requests) = ((*self.answer.lock())(request), self.requests.lock());
        requests.push(request.clone());
        // Sums differ for each set of answers, so a lost or a repeated charge shows.
        (reply, 100 + requests.len().pow(2) as u64)
    }
}

/// A provider that runs.
pub struct Provider {
    pub url: String,
    script: Arc<Script>,
    server: testbed::provider::Provider,
}

impl Provider {
    /// Starts a provider that answers each request with `answer`.
    pub async fn start(answer: impl FnMut(&Request) -> Reply + Send + 'static) -> Provider {
        Provider::paced(Pace::default(), answer).await
    }

    /// The same with a latency or a limit. The script sees no request that the limit refuses.
    pub async fn paced(pace: Pace, answer: impl FnMut(&Request) -> Reply + Send + 'static) -> Provider {
        let script = Arc::new(Script { answer: Mutex::new(Box::new(answer)), requests: Mutex::default() });
        let server = testbed::provider::Provider::start(Env::system(), 0, pace, script.clone()).await.unwrap();
        Provider { url: server.url.clone(), script, server }
    }

    /// Every request so far.
    pub fn requests(&self) -> Vec<Request> {
        self.script.requests.lock().clone()
    }

    /// The API keys of the requests so far.
    pub fn keys(&self) -> Vec<String> {
        self.requests().into_iter().map(|request| request.key).collect()
    }

    /// The tokens of its answers.
    pub fn tokens(&self) -> u64 {
        self.server.count().tokens
    }
}
