//! How long each seat had no living holder, as the listings of the seats' leases show it. Tests: `company/tests.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::env::Instant;

use crate::measure::histogram::nanos;
use crate::nodes::account::Check;
use crate::support::units::time;

/// How the process of a holder left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Left {
    /// It was killed or frozen, and its leases live on.
    CutOff,
    /// It gives up its seats.
    Drains,
}

struct Tenure {
    owner: String,
    epoch: u64,
    /// The beginning of the last listing that has it.
    seen: Instant,
}

#[derive(Default)]
pub(super) struct Tenures {
    seats: BTreeMap<String, Tenure>,
    pub(super) left: BTreeMap<String, Left>,
    listed: Option<Instant>,
    /// The longest time that a seat was free after its node drained, and after all else.
    longest: [Duration; 2],
}

impl Tenures {
    /// Adds a listing: each seat with its owner, its epoch, and the time of its claim. A gap begins with a listing or a fault.
    pub(super) fn see(&mut self, asked: Instant, seats: Vec<(String, String, u64, Instant)>) {
        self.listed = Some(asked);
        for (seat, owner, epoch, claimed) in seats {
            if self.left.get(&owner) == Some(&Left::CutOff) {
                continue;
            }
            let before = self.seats.insert(seat, Tenure { owner, epoch, seen: asked });
            if let Some(before) = before.filter(|before| before.epoch != epoch) {
                let drained = self.left.get(&before.owner) == Some(&Left::Drains);
                let longest = &mut self.longest[usize::from(!drained)];
                *longest = claimed.since(before.seen).max(*longest);
            }
        }
    }

    /// Notes that a process is killed now. It has held the seats of the last listing until then.
    pub(super) fn kill(&mut self, owner: String, now: Instant) {
        let own = self.seats.values_mut().filter(|tenure| tenure.owner == owner && Some(tenure.seen) == self.listed);
        own.for_each(|tenure| tenure.seen = now);
        self.left.insert(owner, Left::CutOff);
    }

    /// How many seats had a living holder in the last listing.
    pub(super) fn held(&self) -> usize {
        self.seats.values().filter(|tenure| Some(tenure.seen) == self.listed).count()
    }

    /// The longest time that a seat was free after its node drained, and after all else. Seats that are free now count, too.
    pub(super) fn longest(&self) -> [Duration; 2] {
        let free = self.seats.values().filter_map(|tenure| Some(self.listed?.since(tenure.seen)));
        [self.longest[0], free.fold(self.longest[1], Duration::max)]
    }

    /// Checks that no seat was without a living node for longer than `most`. The length of a hand-over depends on the machine,
    /// so it is only a figure.
    pub(super) fn judge(&self, most: Duration) -> [Check; 2] {
        let [handed_over, dark] = self.longest().map(nanos);
        let most = nanos(most);
        let no_node = format!("a seat had no living node for {} at most, and {} is the limit", time(dark), time(most));
        let free = format!("a seat of a draining node was free for {} at most", time(handed_over));
        [
            Check::new("dark", usize::from(dark > most), no_node),
            Check { figure: Some(handed_over), ..Check::new("hand_over", 0, free) },
        ]
    }
}
