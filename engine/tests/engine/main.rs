//! The engine from outside: its brokers, its requests, its metrics and its examples.
#![expect(clippy::unwrap_used, reason = "a test that meets an error ends with it")]

mod bound;
mod broker;
mod broker_access;
mod broker_binary;
mod budget;
mod campaigns;
mod clocks;
mod connect;
mod direct;
mod elections;
mod examples;
mod finished;
mod jetstream;
mod lost_store;
mod metrics;
mod names;
mod processes;
mod renewals;
mod replicas;
mod runtime;
mod shards;
mod slow_leader;
mod waiters;
mod watch;
