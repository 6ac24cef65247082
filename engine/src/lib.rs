//! A coordination engine on NATS JetStream: fair locks, elections, shards and exact budgets, all with three answers: yes, no and
//! unknown.
//!
//! [`connect()`] joins a running NATS, and [`embedded`] starts a broker for this process. Both return a [`Coordination`], whose
//! first ten methods are all that most programs need. [`slots`] has the further kinds of record.
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../README.md"))]
#![cfg_attr(doctest, doc = include_str!("../../docs/coordination/budgets.md"))]

// The modules that the documentation hides serve the node, loadgen and the tests. They are no part of the promised API.
// `docs/internals/architecture.md` has their map.

#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod backoff;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod broadcast;
pub mod broker;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod bursts;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod clocks;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod coordination;
mod distance;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod env;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod failover;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod hangup;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod input;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod jetstream;
#[cfg_attr(not(internal_docs), doc(hidden))]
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
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod store;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod tasks;

pub use coordination::keeper::Lease;
pub use coordination::once::IdError;
pub use coordination::{
    Acquire, Budget, Connect, Coordination, Error, JoinShards, Leader, Observer, OpenBudget, Request, Reserved, Shard,
    Shards, Watch, connect, connect_to, embedded,
};
pub use coordproto::answer::Unknown;
#[doc(inline)]
pub use coordproto::key::Resource;
pub use lease::{LeaseView, Refusal};
#[doc(hidden)]
pub use priority::Priority;
pub use {bytes, coordproto, jiff, serde_json};
