//! Confirms the company for the turns that wait after a lost connection, and limits their wait.
//!
//! The wait only covers a lost message. What a node does while it cannot apply a revision is the posture's decision. Uses
//! [`crate::runtime`]. Tests: `control/tests/confirm.rs`.

use coordproto::answer::Unknown;

use super::Shared;
use super::apply::is_about_the_record;
use crate::runtime::Signs;

impl Shared {
    /// Lets turns run after a poll that began at `signs`, if another poll would tell them no more.
    pub(super) fn confirm(&self, signs: Signs, polled: &Result<(), Unknown>) {
        let is_settled = match polled {
            Ok(()) => !self.is_behind() || !self.state.lock().tracker.inputs().failures.is_empty(),
            Err(unknown) => is_about_the_record(&unknown.cause),
        };
        if is_settled {
            self.deps.runtime.doubts().settle(signs);
        }
    }

    /// Takes a failed read of the pointer as a sign that messages are lost, unless the store has answered it.
    pub(super) fn doubt(&self, unknown: &Unknown) {
        if !is_about_the_record(&unknown.cause) {
            self.deps.runtime.doubts().unread();
        }
    }

    /// Ends each wait of turns after the posture's grace. It runs beside the poll, because an apply can hang.
    pub(super) async fn limit_waits(&self) {
        let env = &self.deps.env;
        let doubts = self.deps.runtime.doubts();
        let grace = self.options.timing.grace();
        loop {
            let signs = doubts.asked().await;
            if env.within(env.now() + grace, doubts.settled(signs)).await.is_err() {
                tracing::warn!(waited_s = grace.as_secs(), "config_not_confirmed");
                doubts.give_up(signs);
            }
        }
    }
}
