//! Starts the custody of events.
//!
//! Uses [`crate::custody`]. Tests: `engine/node/tests/node/together/custody.rs`.

use crate::control::Control;
use crate::custody::{self, Handle, ROLE};
use crate::http::Api;

/// Call it before the control plane runs, which records the first event.
pub(super) fn start(control: &Control, api: &Api, roles: &[String]) -> Handle {
    let (events, keeps_log) = (control.deps().events(control.node()), roles.iter().any(|role| role == ROLE));
    custody::start(events, keeps_log, api.faults().clone(), api.presence().subscribe())
}
