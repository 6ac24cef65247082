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
//! - [`company`]: the company document, its rules, and the changes between two of them.
//! - [`chat`]: what a provider answered, and whose fault its failure is.
//! - [`lanes`]: which conversation of a seat runs next, and with which deliveries.
//! - [`wait`]: why the deliveries of a seat wait.
//! - [`input`]: texts, durations, counts and sizes as people save and type them.
//! - [`node_file`]: the file that describes one node to itself.
//! - [`expected`]: which type belongs at each place of a company document or a node file.
//! - [`events`]: events between nodes, and the questions about them.
//! - [`fault`]: the faults that a node knows of.
//! - [`presence`]: what a node says about itself, and which roles a fleet lacks.
//! - [`runs`]: the messages that schedules have sent.
//! - [`placement`]: which node holds which seat.
//! - [`posture`]: what a node does about its own work while it is behind the company's current epoch.
//! - [`cluster`]: what the brokers of a cluster report, and how many of them may fail.
//! - [`batch`]: counts the charges of several processes in one write, each once.
//! - [`reserve`]: holds tokens before a call, so that calls in flight cannot pass a ceiling.
//! - [`backup`]: the files of a backup, the marker of a restore, and its floor.
//! - [`terminal`]: escapes what a terminal would obey.
//! - [`api`]: JetStream's requests and replies, and the table from error codes to the three answers.

pub mod answer;
pub mod api;
pub mod attempt;
pub mod backup;
pub mod batch;
pub mod chat;
pub mod clock;
pub mod cluster;
pub mod company;
pub mod events;
pub mod expected;
pub mod fault;
pub mod fitness;
pub mod input;
pub mod key;
pub mod lanes;
pub mod lease;
pub mod listing;
pub mod members;
pub mod node_file;
pub mod placement;
pub mod posture;
pub mod presence;
pub mod record;
pub mod reserve;
pub mod runs;
pub mod slot;
pub mod tally;
pub mod terminal;
pub mod wait;
pub mod waiters;
pub mod window;
