//! The load generator's own model of lease ownership, made from the answers alone.
//!
//! A tenure begins with the answer that grants the lease. It ends when the holder stops using it, or when the holder's own bound
//! passes. The broker never expires a lease before that bound. If tenures of two owners of one resource overlap, the resource had
//! two holders. Latency cannot cause such an anomaly.
//!
//! Answers may reach the model in another order than the store gave them. The model therefore keeps past tenures and compares
//! every answer with all of them, by the times that it carries. It discards tenures that are older than any answer in flight,
//! except for the last one of each resource.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Instant;
use engine::lease::Tenure;
use parking_lot::Mutex;

use crate::results::report::{Anomalies, Found};

/// How long a past tenure is kept: many times the length of a request, a shutdown or a TTL.
const KEPT: Duration = Duration::from_secs(600);

/// The model of every seat and every node's presence.
#[derive(Clone, Default)]
pub(crate) struct Model {
    resources: Arc<Mutex<BTreeMap<Box<str>, Account>>>,
    found: Found,
}

/// The name, the owner and the epoch of a lease.
pub(super) type Held = (Box<str>, Arc<str>, u64);

#[derive(Default)]
struct Account {
    tenures: Vec<ModelTenure>,
}

struct ModelTenure {
    owner: Arc<str>,
    epoch: u64,
    granted: Instant,
    /// When its holder stopped using it, or must stop.
    until: Instant,
    stopped: bool,
    /// The store reported its end, so it cannot be extended.
    over: bool,
    /// Already counted as a double holder.
    shared: bool,
}

impl ModelTenure {
    fn is_of(&self, lease: &Tenure) -> bool {
        self.epoch == lease.token() && *self.owner == *lease.owner()
    }

    fn overlaps(&self, other: &ModelTenure) -> bool {
        self.granted.max(other.granted) < self.until.min(other.until)
    }
}

impl Account {
    fn of(&self, lease: &Tenure) -> Option<usize> {
        self.tenures.iter().position(|tenure| tenure.is_of(lease))
    }

    /// Compares the tenure at `index` with those of all other owners.
    fn check_alone(&mut self, index: usize, anomalies: &mut Anomalies) {
        for other in 0..self.tenures.len() {
            let own = &self.tenures[index];
            let rival = &self.tenures[other];
            if own.owner != rival.owner && own.overlaps(rival) && !(own.shared && rival.shared) {
                anomalies.double_holders += 1;
                self.tenures[index].shared = true;
                self.tenures[other].shared = true;
            }
        }
    }
}

impl Model {
    /// A model without leases, which adds its anomalies to `found`.
    pub(crate) fn new(found: &Found) -> Model {
        Model { found: found.clone(), ..Model::default() }
    }

    /// Records a granted claim, answered at `now`.
    pub(super) fn granted(&self, lease: &Tenure, now: Instant) {
        let mut resources = self.resources.lock();
        let anomalies = &mut *self.found.lock();
        let account = resources.entry(lease.resource().name().into()).or_default();
        let epoch = lease.token();
        let until = lease.good_until();
        let index = match account.of(lease) {
            // A repeated claim by the holder extends its tenure, unless that has ended.
            Some(index) => {
                let own = &mut account.tenures[index];
                anomalies.epochs_reused += u64::from(own.over);
                own.until = own.until.max(until);
                own.stopped = false;
                own.over = false;
                index
            }
            None => {
                // An answer with a lower epoch may only have arrived late. It is an anomaly when its request was sent after the
                // higher epoch was granted.
                let taken = |t: &ModelTenure| t.epoch == epoch || (t.epoch > epoch && t.granted < lease.confirmed());
                anomalies.epochs_reused += u64::from(account.tenures.iter().any(taken));
                let owner = lease.owner().into();
                let fresh =
                    ModelTenure { owner, epoch, granted: now, until, stopped: false, over: false, shared: false };
                let last = account.tenures.iter().map(|tenure| tenure.epoch).max();
                account.tenures.retain(|tenure| tenure.until + KEPT > now || Some(tenure.epoch) == last);
                account.tenures.push(fresh);
                account.tenures.len() - 1
            }
        };
        account.check_alone(index, anomalies);
    }

    /// Records a successful renewal.
    pub(super) fn extended(&self, lease: &Tenure) {
        self.tell(lease, |own, _| {
            if !own.stopped {
                own.until = own.until.max(lease.good_until());
            }
        });
    }

    /// Records that a renewal or release, answered at `now`, found the lease lost.
    pub(super) fn lost(&self, lease: &Tenure, now: Instant) {
        self.tell(lease, |own, anomalies| {
            // By the holder's own bound, the lease was still valid.
            anomalies.live_leases_lost += u64::from(now < lease.good_until());
            own.until = own.until.min(now);
            own.stopped = true;
            own.over = true;
        });
    }

    /// Records that the holder stops using a lease. Call this before sending the release.
    pub(super) fn releasing(&self, lease: &Tenure, now: Instant) {
        self.tell(lease, |own, _| (own.until, own.stopped) = (own.until.min(now), true));
    }

    /// Records a successful release.
    pub(super) fn released(&self, lease: &Tenure) {
        self.tell(lease, |own, _| own.over = true);
    }

    fn tell(&self, lease: &Tenure, tell: impl FnOnce(&mut ModelTenure, &mut Anomalies)) {
        let mut resources = self.resources.lock();
        let anomalies = &mut *self.found.lock();
        let Some(account) = resources.get_mut(lease.resource().name()) else { return };
        let Some(index) = account.of(lease) else { return };
        tell(&mut account.tenures[index], anomalies);
        account.check_alone(index, anomalies);
    }

    /// The leases with this prefix that were valid from before `began` until after `ended`.
    pub(super) fn live_throughout(&self, began: Instant, ended: Instant, prefix: &str) -> Vec<Held> {
        let resources = self.resources.lock();
        let lasting = with_prefix(&resources, prefix).filter_map(|(name, account)| {
            let tenure = account.tenures.iter().find(|t| t.granted < began && t.until > ended)?;
            Some((name.into(), tenure.owner.clone(), tenure.epoch))
        });
        lasting.collect()
    }

    /// How many resources with this prefix have a holder at `now`.
    pub(super) fn held(&self, now: Instant, prefix: &str) -> usize {
        let is_held = |account: &Account| account.tenures.iter().any(|t| t.granted <= now && t.until > now);
        with_prefix(&self.resources.lock(), prefix).filter(|(_, account)| is_held(account)).count()
    }

    /// The bound of a resource's last lease; `None` when it never had a holder.
    pub(super) fn good_until(&self, name: &str) -> Option<Instant> {
        self.resources.lock().get(name)?.tenures.iter().map(|tenure| tenure.until).max()
    }
}

/// Every renewal waits for the model's lock, so a check of the nodes must skip the seats.
fn with_prefix<'a>(
    resources: &'a BTreeMap<Box<str>, Account>,
    prefix: &str,
) -> impl Iterator<Item = (&'a str, &'a Account)> {
    let from = resources.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    from.map(|(name, account)| (&**name, account)).take_while(move |(name, _)| name.starts_with(prefix))
}

#[cfg(test)]
mod tests;
