//! Holds turns back after a lost connection, until a poll has confirmed that the node's company is current.
//!
//! A node that was disconnected may have missed a nudge, and would run turns with an outdated company until its next
//! poll. Reading the pointer in each turn would cost a request. So turns wait for a poll only after a sign of lost
//! messages. If the poll finds a revision that the node cannot apply, the wait ends too, and the posture decides.
//!
//! Uses [`crewlet_state::applied`]. Tests: `control/tests/confirm.rs`.

use coordproto::answer::Unknown;
use crewlet_state::applied::Signs;

use super::SharedControl;
use super::apply::is_about_the_record;

impl SharedControl {
    /// Lets the waiting turns run, unless another poll could change the company.
    /// `signs` are those from before this poll.
    pub(super) fn release_waiting_turns(&self, signs: Signs, polled: &Result<(), Unknown>) {
        let is_settled = match polled {
            Ok(()) => !self.is_behind() || !self.state.lock().tracker.inputs().failures.is_empty(),
            Err(unknown) => is_about_the_record(&unknown.cause),
        };
        if is_settled {
            self.deps.runtime.doubts().settle(signs);
        }
    }

    /// Counts a failed read of the pointer as a sign of lost messages,
    /// unless the store replied with an unreadable record.
    pub(super) fn note_failed_read(&self, unknown: &Unknown) {
        if !is_about_the_record(&unknown.cause) {
            self.deps.runtime.doubts().unread();
        }
    }

    /// Ends each wait of turns after the posture's grace. It runs beside the poll, because an apply can hang.
    pub(super) async fn limit_turn_waits(&self) {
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
