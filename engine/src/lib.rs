//! A coordination engine on NATS JetStream: fair locks, elections, shards and exact budgets, all with three answers: yes, no and
//! unknown.
//!
//! [`connect()`] joins a running NATS, and [`embedded`] starts a broker for this process. Both return a [`Coordination`], whose
//! first ten methods are all that a program needs.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../README.md"))]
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
mod runtime;
pub mod safe_default;
mod shared_check;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod sim;
pub mod slots;
pub mod store;
pub mod tasks;

pub use coordination::keeper::Lease;
pub use coordination::{
    Acquire, Budget, Connect, Coordination, Error, JoinShards, Leader, Observer, OpenBudget, Request, Reserved, Shard,
    Shards, Watch, connect, connect_to, embedded,
};
pub use coordproto::answer::Unknown;
pub use lease::{LeaseView, Refusal};
pub use priority::Priority;
pub use {bytes, coordproto, jiff, serde_json};
