//! The credentials that a provider refuses for a while, as this node and its peers learned it.
//!
//! A node reports one at once, and reads those of its peers every 15 s. What it knows only grows: a missing record does not
//! prove that a credential works. Uses the slot `cooldowns`. Tests: in this file.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coordproto::record::cooldown::Credential;
use crewlet_state::fleet_store::FleetStore;
use engine::env::Env;
use engine::safe_default::OrSafeDefault;
use jiff::Timestamp;
use parking_lot::Mutex;

/// How often a node reads what its peers reported. A cooldown lasts for a minute at least.
const PULL_INTERVAL: Duration = Duration::from_secs(15);

/// The cooling credentials that a node knows. Clones share them.
#[derive(Clone)]
pub(super) struct CoolingKeys {
    env: Env,
    fleet_store: FleetStore,
    known: Arc<Mutex<HashMap<Credential, Timestamp>>>,
}

impl CoolingKeys {
    pub(super) fn new(env: Env, fleet_store: FleetStore) -> CoolingKeys {
        CoolingKeys { env, fleet_store, known: Arc::default() }
    }

    /// The time in which all nodes state their cooldowns.
    pub(super) fn now(&self) -> Timestamp {
        self.fleet_store.time(&self.env)
    }

    /// Whether the provider refuses the credential now.
    pub(super) fn has(&self, credential: &Credential) -> bool {
        self.known.lock().get(credential).is_some_and(|until| *until > self.now())
    }

    /// Takes note of a refusal, and tells the other nodes.
    pub(super) async fn report(&self, credential: &Credential, until: Timestamp, why: &str) {
        self.extend(credential, until);
        let provider = credential.entry();
        let hint = credential.hint();
        tracing::warn!(provider, hint, %until, why, "credential_cools");
        if let Err(unknown) = self.fleet_store.cooldowns().report(credential, until).await {
            tracing::warn!(provider, hint, %unknown, "credential_cooldown_not_reported");
        }
    }

    /// Follows the other nodes, from now on.
    pub(super) async fn pull(self) {
        // Nodes that start together must not keep reading together.
        let mut wait = self.env.jitter(PULL_INTERVAL);
        loop {
            let now = self.now();
            self.known.lock().retain(|_, until| *until > now);
            for cooling in self.fleet_store.cooldowns().active(now).await.or_safe_default() {
                if self.extend(&cooling.credential, cooling.until) {
                    let provider = cooling.credential.entry();
                    let hint = cooling.credential.hint();
                    let seconds = now.duration_until(cooling.until).as_secs();
                    tracing::info!(provider, hint, seconds, "credential_cooled_by_peer");
                }
            }
            self.env.sleep(self.fleet_store.bursts().align(wait)).await;
            wait = PULL_INTERVAL;
        }
    }

    /// Returns whether this is news.
    fn extend(&self, credential: &Credential, until: Timestamp) -> bool {
        let mut known = self.known.lock();
        let is_news = known.get(credential).is_none_or(|known| *known < until);
        if is_news {
            known.insert(credential.clone(), until);
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use coordproto::record::cooldown::FLOOR;
    use engine::store::faulty::Fault;
    use engine::tasks;

    use super::super::tests::Fleet;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn cooldown_reaches_a_peer_within_its_interval_and_is_never_shortened() {
        let fleet = Fleet::new();
        let (env, store) = (fleet.env.clone(), fleet.store.clone());
        let (one, two) = (fleet.join("n1").await, fleet.join("n2").await);
        let (one, two) = (CoolingKeys::new(env.clone(), one), CoolingKeys::new(env.clone(), two));
        let _following = tasks::spawn(two.clone().pull());
        env.sleep(Duration::from_secs(1)).await;

        let credential = Credential::new("main", b"key").unwrap();
        let until = env.wall() + Duration::from_secs(3600);
        one.report(&credential, until, "refused").await;
        assert!(one.has(&credential) && !two.has(&credential));
        env.sleep(PULL_INTERVAL).await;
        assert!(two.has(&credential));

        // An earlier end, and a store that does not answer, change nothing.
        assert!(!two.extend(&credential, env.wall() + FLOOR));
        store.choose(|_| Fault::DropRequest);
        env.sleep(PULL_INTERVAL).await;
        assert!(two.has(&credential));
        env.set_forward(Duration::from_secs(3600));
        assert!(!two.has(&credential));
    }
}
