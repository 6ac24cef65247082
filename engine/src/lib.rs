//! Leases with fencing tokens, exact budgets and one configuration for a fleet, on NATS JetStream.
//!
//! ```
//! use std::time::Duration;
//!
//! use engine::Acquire;
//!
//! #[tokio::main]
//! async fn main() -> Result<(), engine::Error> {
//!     let coordination = engine::embedded().node("n1").await?;
//!     match coordination.acquire("worker:report", Duration::from_secs(30)).await? {
//!         Acquire::Held(lease) => {
//!             println!("working under fencing token {}", lease.token());
//!             lease.release().await?;
//!         }
//!         Acquire::Refused(by) => println!("not now: {by}"),
//!     }
//!     Ok(())
//! }
//! ```
//!
//! # Where to begin
//!
//! - [`connect()`] joins a running NATS, and [`embedded`] starts a broker for this process.
//! - [`Coordination`] is the handle that both return. It acquires, lists and watches leases, and opens every other record,
//!   for example [`Coordination::budgets`].
//! - [`Lease`] renews itself until it is released or dropped. [`Lease::lost`] resolves before another node can hold it.
//!
//! Every question has three answers. Yes and no are values. [`Unknown`] is an error, and the engine never turns it into no.
//! A dropped future does not take back what it has sent, except for a claim.
//!
//! The types of [`coordproto`], [`bytes`], [`jiff`] and [`serde_json`] appear in this API. Use these crates from here, and
//! their versions always fit.
//!
//! # The layers below
//!
//! - [`slots`]: the records other than leases, one module each.
//! - [`lease`]: single claims and renewals, for a program with its own heartbeat.
//! - [`store`]: the storage interface below all records, over NATS or in memory.
//! - [`jetstream`]: the client for one connection: requests, deadlines, and checks of replies.
//! - [`election`]: lets calls wait for a new leader, and confirms reads by a quorum.
//! - [`clocks`]: the offsets between this machine's clock and those of the brokers.
//! - [`metrics`]: what the engine counts, also as text for Prometheus.
//! - [`mod@broadcast`]: messages to every process that listens now.
//! - [`backoff`]: the growing waits between attempts.
//! - [`bursts`]: gathers the requests that no caller waits for.
//! - [`broker`]: finds or installs a real nats-server, and configures, supervises and clusters it.
//! - [`mod@env`] and [`tasks`]: the only clock and randomness, and the only place that starts tasks and threads.
//! - [`input`]: reads files, standard input and variables, each up to a limit.
//! - [`hangup`]: whether the process ends when its terminal closes.

pub mod backoff;
pub mod broadcast;
pub mod broker;
pub mod bursts;
pub mod clocks;
pub mod coordination;
mod distance;
pub mod election;
pub mod env;
pub mod hangup;
pub mod input;
pub mod jetstream;
pub mod lease;
#[cfg(test)]
mod logged;
mod meter;
pub mod metrics;
mod priority;
pub mod safe_default;
mod shared_check;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod sim;
pub mod slots;
pub mod store;
pub mod tasks;

pub use coordination::keeper::Lease;
pub use coordination::{Acquire, Connect, Coordination, Error, Request, Watch, connect, connect_to, embedded};
pub use coordproto::answer::Unknown;
pub use lease::{LeaseView, Refusal};
pub use priority::Priority;
pub use {bytes, coordproto, jiff, serde_json};
