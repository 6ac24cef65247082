//! The seats that this node holds: which ones, and whether their turns may start.
//!
//! [`Host`] is the service, and [`Handle`] its handle. Uses [`crate::runtime`] and the engine's balancer.
//! Tests: `seats/tests.rs`.

pub mod brake;
mod claims;
mod host;
mod pauses;
mod seat;
#[cfg(test)]
mod tests;
pub mod watchdog;
mod work;

pub use crate::api::seats::Paused;
pub use host::{Dependencies, Handle, Host, Options, Status, Worker};
pub use pauses::{PauseError, pause, resume};
pub use seat::{Block, End, Seat, State};
