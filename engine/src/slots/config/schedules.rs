//! The record of when each schedule was added or changed. Uses [`crate::store`]. Tests: `engine/node/src/control/tests/schedules.rs`.

use coordproto::answer::Error;
use coordproto::record::config::schedules::{ScheduleStarts, key};
use jiff::Timestamp;

use super::Activations;
use crate::store::modify::{Begin, Step, modify};
use crate::store::{Store, Write, operation};

impl<S: Store> Activations<S> {
    /// Records the schedules of an activation by their digests, unless this or a later one is recorded. Returns their starts.
    ///
    /// A record that cannot be read is replaced, and every schedule then starts with this activation.
    ///
    /// # Errors
    /// More schedules than a record holds. Unknown.
    pub async fn start_schedules(&self, activated_at: Timestamp, digests: &[String]) -> Result<ScheduleStarts, Error> {
        operation::write(&self.bucket, async {
            let key = key();
            modify(&self.bucket, &key, Begin::Reading, ("start_schedules", key.as_str()), |stored| {
                let stored = match stored.map(|value| ScheduleStarts::decode(value)) {
                    Some(Ok(stored)) => Some(stored),
                    Some(Err(_)) | None => None,
                };
                let next = ScheduleStarts::after(stored.as_ref(), activated_at, digests);
                Ok(match next.replaces(stored.as_ref()) {
                    true => Step::Put(Write::Value(next.encode()), next),
                    false => Step::Keep(next),
                })
            })
            .await
        })
        .await
    }
}
