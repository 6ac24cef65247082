//! Paused seats: who paused them, why, and whether the running turn was stopped too.
//!
//! A seat is paused while its record is in the `positions` bucket. Pause a seat with `create`, so that a second person sees
//! the first pause. The bucket has no age, because an expired pause would be an unwanted resume.
//!
//! Every node watches the pauses with `watch`. It defers deliveries until the first
//! [`WatchEvent::Snapshot`](crate::store::follow::WatchEvent::Snapshot), and after a record that cannot be read.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/pauses.rs`.

use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use coordproto::record::seat_pause::SeatPause;

use super::table::{ChangeAnswer, Table};
use crate::safe_default::SafeDefault;
use crate::store::{Bucket, ExpectedRevision, Store, WriteContent, operation};

/// A key in the class of the pauses that no handle produces.
const ALIGNMENT_KEY: &str = "seat_pause.watches.align";

/// The paused seats of a fleet.
pub type SeatPauses<S> = Table<S, SeatPause>;

/// What a node does with a delivery for a seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "a paused seat gets no delivery"]
pub enum Dispatch {
    /// Deliver it now.
    Deliver,
    /// Defer it.
    Defer,
}

/// A person relies on the pause, and a deferred delivery comes later.
impl SafeDefault for Dispatch {
    fn safe_default(unknown: Unknown) -> Dispatch {
        tracing::warn!(%unknown, "seat_pause_unread");
        Dispatch::Defer
    }
}

impl<S: Store> SeatPauses<S> {
    /// Whether a seat gets its deliveries.
    ///
    /// # Errors
    /// An invalid handle, before anything is sent. Unknown, also when the record cannot be read.
    pub async fn dispatch(&self, handle: &str) -> Result<Dispatch, Error> {
        operation::read(&self.slot, async {
            Ok(if self.get_rare(handle).await?.is_some() { Dispatch::Defer } else { Dispatch::Deliver })
        })
        .no_if(|dispatch| *dispatch == Dispatch::Defer)
        .await
    }

    /// Makes the heartbeats of all watches of the pauses coincide, so that they wake the brokers once a second.
    ///
    /// A delivery restarts a watch's heartbeat timer. So this writes a removal marker that names no seat. Every watch reports it.
    ///
    /// # Errors
    /// Unknown.
    #[doc(hidden)]
    pub async fn align_watches(&self) -> Result<(), Error> {
        operation::write(&self.slot, async {
            let bucket = self.slot.bucket().await?;
            let written = bucket.put(&Key::parse(ALIGNMENT_KEY)?, WriteContent::Removal, ExpectedRevision::Any).await;
            written.map(drop).map_err(|error| error.during("align watches", ALIGNMENT_KEY))
        })
        .await
    }

    /// Lifts the pause of this revision only. A revision of 0 never matches.
    ///
    /// # Errors
    /// An invalid handle, before anything is sent. Unknown, also when the current record cannot be read.
    pub async fn resume(&self, handle: &str, revision: u64) -> Result<ChangeAnswer<SeatPause>, Error> {
        operation::write(&self.slot, self.mark_removed("resume", handle, revision))
            .no_if(|change| !matches!(change, ChangeAnswer::Applied(_)))
            .await
    }
}
