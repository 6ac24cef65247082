//! The faults that this node knows of: the one source for `/health`, `crewlet fleet`, the metric and the log.
//!
//! Uses [`nodeproto::fault`]. Tests: in this file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use engine::tasks::{self, Task};
use nodeproto::fault::{Fault, Kind};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// How many faults of one kind a presence names. Every renewal writes them again.
const SHARED_MAX: usize = 4;

/// The subject of the fault behind [`Faults::alone_cannot_read`].
pub const READS: &str = "reads";

/// The advice of the fault `records_lost`.
pub const ACCEPT_LOSS: &str = "The node makes no new sealing key. Let a sound member lead, with `crewlet lead`. \
    To accept the loss, stop all nodes, run `crewlet restore --cold` for each, and start them";

/// The faults that a node tells its fleet.
pub fn shared(all: &[Fault]) -> Vec<Fault> {
    all.chunk_by(|a, b| a.kind == b.kind).flat_map(|same| same.iter().take(SHARED_MAX)).cloned().collect()
}

/// The node's faults, sorted by kind and subject. Clones share them.
#[derive(Clone)]
pub struct Faults {
    env: Env,
    all: watch::Sender<Vec<Fault>>,
    /// Signals each second in which messages to this node may have been lost, because a link is missing.
    pub lossy: Arc<Notify>,
    timers: Arc<Mutex<Timers>>,
}

/// The tasks that end faults, by kind and subject.
type Timers = BTreeMap<(Kind, String), Task<()>>;

impl Faults {
    pub fn new(env: Env) -> Faults {
        Faults { env, all: watch::Sender::default(), lossy: Arc::default(), timers: Arc::default() }
    }

    /// Names a fault. One that is already named keeps its beginning, and gets the new detail.
    pub fn raise(&self, kind: Kind, subject: impl Into<String>, detail: impl Into<String>) {
        let subject = subject.into();
        self.replace(&kind, |own| own == subject, vec![(subject.clone(), detail.into())]);
    }

    /// Names a fault whose end the node cannot see. It ends `time` after the last call.
    pub fn raise_for(&self, time: Duration, kind: Kind, subject: &str, detail: String) {
        let faults = Faults { timers: Arc::default(), ..self.clone() };
        let key = (kind.clone(), subject.to_owned());
        let ending = key.clone();
        let at = self.env.now() + time;
        let timer = tasks::spawn(async move {
            faults.env.sleep_until(at).await;
            faults.clear(ending.0, &ending.1);
        });
        self.timers.lock().insert(key, timer);
        self.raise(kind, subject, detail);
    }

    /// Ends a fault, if it is named.
    pub fn clear(&self, kind: Kind, subject: &str) {
        self.replace(&kind, |own| own == subject, Vec::new());
    }

    /// Replaces all faults of a kind. Each is a subject and its detail.
    pub fn set(&self, kind: Kind, faults: impl IntoIterator<Item = (String, String)>) {
        self.replace(&kind, |_| true, faults.into_iter().collect());
    }

    /// Whether this node cannot read the store, while another one can.
    pub fn alone_cannot_read(&self) -> bool {
        self.all.borrow().iter().any(|fault| fault.kind == Kind::BrokerDown && fault.subject == READS)
    }

    pub fn all(&self) -> Vec<Fault> {
        self.all.borrow().clone()
    }

    /// Wakes its reader when a fault begins or ends. A new detail alone does not wake it.
    pub fn watch(&self) -> watch::Receiver<Vec<Fault>> {
        self.all.subscribe()
    }

    /// Replaces the faults of a kind whose subject is `selected`.
    fn replace(&self, kind: &Kind, selected: impl Fn(&str) -> bool, current: Vec<(String, String)>) {
        self.all.send_if_modified(|all| {
            let is_over = |fault: &mut Fault| {
                fault.kind == *kind
                    && selected(&fault.subject)
                    && !current.iter().any(|(subject, _)| *subject == fault.subject)
            };
            let mut changed = false;
            for fault in all.extract_if(.., is_over) {
                tracing::info!(kind = kind.name(), subject = fault.subject, "fault_cleared");
                changed = true;
            }
            for (subject, detail) in current {
                match all.binary_search_by(|fault| (&fault.kind, &fault.subject).cmp(&(kind, &subject))) {
                    Ok(known) => all[known].detail = detail,
                    Err(place) => {
                        tracing::error!(kind = kind.name(), subject, detail, "fault_raised");
                        all.insert(place, Fault::new(kind.clone(), subject, detail, self.env.wall()));
                        changed = true;
                    }
                }
            }
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn fault_raised_again_keeps_its_beginning() {
        let env = Env::seeded(1);
        let faults = Faults::new(env.clone());
        faults.raise(Kind::RouteMissing, "n2", "first");
        faults.raise(Kind::Disk, "", "full");
        let (since, mut changes) = (faults.all()[1].since, faults.watch());
        env.sleep(Duration::from_secs(5)).await;

        faults.raise(Kind::RouteMissing, "n2", "second");
        assert_eq!(faults.all()[1], Fault::new(Kind::RouteMissing, "n2", "second", since));
        assert!(!changes.has_changed().unwrap());

        faults.set(Kind::RouteMissing, [("n3".to_owned(), "third".to_owned())]);
        faults.clear(Kind::Disk, "");
        assert!(changes.has_changed().unwrap());
        let left = changes.borrow_and_update().clone();
        assert_eq!(left, [Fault::new(Kind::RouteMissing, "n3", "third", left[0].since)]);
    }
}
