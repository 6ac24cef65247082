//! The waits between attempts. Tests: those of its callers.

use std::time::Duration;

use engine::env::Env;

/// The first wait before something is tried again, and the longest.
const RETRY_AFTER: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));

/// How long a node goes on with a charge that has no result: as long as the ledger keeps its id.
pub(crate) const SETTLE_WITHIN: Duration = coordproto::slot::days(7);

/// The waits between attempts: they double, with jitter.
#[derive(Default)]
pub(crate) struct Retry(u32);

impl Retry {
    pub(crate) async fn wait(&mut self, env: &Env) {
        let most = (RETRY_AFTER.0 * 2_u32.saturating_pow(self.0)).min(RETRY_AFTER.1);
        self.0 = (self.0 + 1).min(16);
        env.sleep(most / 2 + env.jitter(most / 2)).await;
    }
}
