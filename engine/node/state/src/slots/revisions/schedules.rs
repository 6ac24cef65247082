//! The record of when each schedule was added or changed. Uses [`engine::store`]. Tests: `engine/node/src/control/tests/schedules.rs`.

use coordproto::answer::Error;
use engine::store::modify::{FirstRequest, ModifyStep, modify};
use engine::store::{Store, WriteContent, operation};
use jiff::Timestamp;
use nodeproto::record::schedules::{ScheduleStarts, key};

use super::Revisions;

impl<S: Store> Revisions<S> {
    /// Records the schedules of an activation by their digests, unless this or a later one is recorded. Returns their starts.
    ///
    /// A record that cannot be read is replaced, and every schedule then starts with this activation.
    ///
    /// # Errors
    /// More schedules than a record holds. Unknown.
    pub async fn start_schedules(&self, activated_at: Timestamp, digests: &[String]) -> Result<ScheduleStarts, Error> {
        operation::write(&self.slot, async {
            let key = key();
            modify(&self.bucket, &key, FirstRequest::Reading, ("start_schedules", key.as_str()), |stored| {
                let stored = match stored.map(|value| ScheduleStarts::decode(value)) {
                    Some(Ok(stored)) => Some(stored),
                    Some(Err(_)) | None => None,
                };
                let next = ScheduleStarts::after(stored.as_ref(), activated_at, digests);
                Ok(match next.replaces(stored.as_ref()) {
                    true => ModifyStep::Put(WriteContent::Value(next.encode()), next),
                    false => ModifyStep::Keep(next),
                })
            })
            .await
        })
        .await
    }
}
