//! The contract test suites and their environments.
//!
//! A case is a generic async function over a [`Fixture`]. The contract binary runs every case as its own test: on the
//! in-memory store, on one that refuses stored writes, on simulated brokers, on one broker and on three.

mod bench;
mod brokers;
pub mod cases;
pub mod exact;
mod fixture;
mod rows;
mod watched;

pub use brokers::Brokers;
pub use fixture::{DELIVER, Fixture, answers_at_once, class, eventually, held, list, refused, resource, terms, watch};
pub(crate) use fixture::{before_it_goes_on, behind_once};
pub use watched::Watched;
