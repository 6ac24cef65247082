//! The names of the leases that tasks of this process hold or request. Each name belongs to one task at a time.
//!
//! Uses the keeper, which reports each loss. Tests: `engine/tests/engine/waiters.rs`.

use std::collections::HashMap;
use std::sync::Arc;

use super::KeeperShared;
use crate::coordination::waiters::Listening;
use crate::lease::Tenure;
use crate::store::Store;

#[derive(Default)]
pub(super) struct ReservedNames {
    last_id: u64,
    reserved: HashMap<String, NameReservation>,
}

struct NameReservation {
    id: u64,
    /// Its lease, once that is lost. The task may keep the lease while it asks for the next, so the name is free then.
    lost: Option<Tenure>,
}

impl ReservedNames {
    /// Returns the id of the reservation. `None` while another task has the name.
    fn reserve(&mut self, name: &str) -> Option<u64> {
        if let Some(earlier) = self.reserved.get(name) {
            let lost = earlier.lost.as_ref()?;
            // The next claim must get a token of its own, because the lost lease may still be released.
            lost.end();
        }
        self.last_id += 1;
        self.reserved.insert(name.to_owned(), NameReservation { id: self.last_id, lost: None });
        Some(self.last_id)
    }

    pub(super) fn note_loss(&mut self, tenure: &Tenure) {
        if let Some(reservation) = self.reserved.get_mut(tenure.resource().name()) {
            reservation.lost = Some(tenure.clone());
        }
    }

    fn free(&mut self, name: &str, id: u64) {
        if self.reserved.get(name).is_some_and(|reservation| reservation.id == id) {
            self.reserved.remove(name);
        }
    }
}

/// A reserved name. Dropping this frees it.
pub(in crate::coordination) struct ReservedName<S: Store> {
    shared: Arc<KeeperShared<S>>,
    name: Box<str>,
    id: u64,
    /// Keeps the lease's line of waiters open until the release.
    pub(in crate::coordination) listening: Option<Listening>,
}

impl<S: Store> ReservedName<S> {
    pub(super) fn new(shared: &Arc<KeeperShared<S>>, name: &str) -> Option<ReservedName<S>> {
        let id = shared.table.lock().names.reserve(name)?;
        Some(ReservedName { shared: shared.clone(), name: name.into(), id, listening: None })
    }
}

impl<S: Store> Drop for ReservedName<S> {
    fn drop(&mut self) {
        self.shared.table.lock().names.free(&self.name, self.id);
    }
}
