//! The seats that this node holds: which ones, and whether their turns may start.
//!
//! [`Host`] is the service, and [`Handle`] its handle. The engine's balancer claims and recalls seats. The host adds
//! what a node knows: the company, its posture, the pauses and the age of each lease. A [`Seat`] shows the result to
//! its turns.
//!
//! Uses [`crewlet_state::applied`] and the engine's balancer. Tests: `engine/node/src/tests/seats.rs`.

pub mod brake;
mod catalog;
mod claims;
mod handle;
mod host;
mod paused_seats;
mod pauses;
mod seat;
pub mod watchdog;
mod work;

pub use nodeproto::api::seats::Paused;

pub use handle::{Handle, Status};
pub use host::{Dependencies, Host, Options, Worker};
pub use pauses::{PauseError, pause, resume};
pub use seat::{Block, End, Seat, State};
