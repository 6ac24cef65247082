//! The seats that this node holds: which ones, and whether their turns may start.
//!
//! [`Host`] is the service, and [`Handle`] its handle. Uses [`crate::runtime`], [`coordproto::placement`] and the leases of
//! [`engine::Coordination`]. Tests: `seats/tests.rs`.

pub mod brake;
mod claims;
mod host;
mod map;
mod messages;
mod pauses;
mod placer;
mod reports;
mod seat;
mod share;
mod sweep;
#[cfg(test)]
mod tests;
pub mod watchdog;
mod work;

pub use crate::api::seats::Paused;
pub use host::{Dependencies, Handle, Host, Options, Status, Worker};
pub(crate) use messages::announce_end;
pub use pauses::{PauseError, pause, resume};
pub use seat::{Block, End, Seat, State};
