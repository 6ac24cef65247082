//! The decisions of the coordination layer, as pure functions.
//!
//! No function here waits, reads a clock or opens a socket. `engine` does the I/O. Time, records and replies are arguments, so
//! a test calls a decision directly.
//!
//! - [`answer`]: yes, no and unknown, and whether an unknown write may still be applied.
//! - [`attempt`]: recognises a write that was refused and may still be stored.
//! - [`key`]: names and their keys, byte for byte in both directions.
//! - [`slot`]: the table of buckets and their retentions.
//! - [`record`]: the record families and their codecs.
//! - [`lease`]: whether a lease is held, by which owner, and the next step of a claim.
//! - [`waiters`]: the messages between nodes that wait for one lease.
//! - [`clock`]: which clock of a fleet is wrong, and which time a node decides by.
//! - [`listing`]: what proves that a listing is complete.
//! - [`window`]: the calendar windows of a token budget, on a company's clock.
//! - [`tally`]: counts a charge in a budget record, and admits or refuses it.
//! - [`input`]: texts, durations, counts and sizes as people save and type them.
//! - [`placement`]: each node's share of the seats, and which nodes may hold a seat.
//! - [`batch`]: counts the charges of several processes in one write, each once.
//! - [`reserve`]: holds tokens before a call, so that calls in flight cannot pass a ceiling.
//! - [`jetstream`]: JetStream's requests and replies, and the table from error codes to the three answers.

pub mod answer;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod attempt;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod batch;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod clock;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod input;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod jetstream;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod key;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod lease;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod listing;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod placement;
pub mod record;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod reserve;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod slot;
pub mod tally;
#[cfg_attr(not(internal_docs), doc(hidden))]
pub mod waiters;
pub mod window;
