//! Remembers the buckets that refuse writes, because they or their account are full, or their store has failed.
//!
//! Such a write is only unknown to its caller, so an operator needs the server's words from here. Uses
//! [`coordproto::jetstream::lasting`]. Tests: in this file, and `engine/node/tests/node/external/limits.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use coordproto::jetstream::lasting;
use parking_lot::Mutex;

use crate::env::Instant;

/// The least time between two log lines about one bucket.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The last refusal of each bucket.
#[derive(Default)]
pub(super) struct RecentRefusals(Mutex<BTreeMap<String, LastRefusal>>);

struct LastRefusal {
    server_text: String,
    at: Instant,
    logged_at: Instant,
}

impl RecentRefusals {
    /// Reads the reply to a write that was not stored.
    pub(super) fn note(&self, bucket: &str, reply: &[u8], now: Instant) {
        let Some(server_text) = lasting::of_write(reply) else { return };
        let mut all = self.0.lock();
        let logged_at = match all.get(bucket) {
            Some(last) if now.since(last.logged_at) < LOG_INTERVAL => last.logged_at,
            Some(_) | None => {
                tracing::warn!(bucket, reply = server_text, "bucket_write_refused");
                now
            }
        };
        all.insert(bucket.to_owned(), LastRefusal { server_text, at: now, logged_at });
    }

    pub(super) fn recent(&self, now: Instant, within: Duration) -> Vec<(String, String)> {
        let all = self.0.lock();
        let recent = all.iter().filter(|(_, last)| now.since(last.at) < within);
        recent.map(|(bucket, last)| (bucket.clone(), last.server_text.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::Env;

    #[tokio::test]
    async fn refusal_by_a_limit_is_named_for_a_while() {
        let refusals = RecentRefusals::default();
        let now = Env::seeded(1).now();
        let minute = Duration::from_secs(60);
        refusals.note("a", br#"{"error":{"code":503,"err_code":10077,"description":"full"}}"#, now);
        refusals.note("b", br#"{"error":{"code":503,"err_code":10008,"description":"no leader"}}"#, now);
        assert_eq!(refusals.recent(now, minute), [("a".to_owned(), "full (error 10077)".to_owned())]);
        assert_eq!(refusals.recent(now + minute, minute), []);
    }
}
