//! A node's formats and decisions, as pure functions. No function here waits, reads a clock or opens a socket.
//!
//! | module | its subject |
//! | --- | --- |
//! | [`company`], [`node_file`] | the company document and the file of one node, with their rules |
//! | [`expected`] | which type belongs at each place of those two |
//! | [`api`] | the requests and replies of the HTTP API |
//! | [`record`] | the records that only nodes store |
//! | [`presence`], [`fault`], [`wait`] | what a node says about itself: its roles, its faults, and why its deliveries wait |
//! | [`posture`] | what a node does while it is behind the company's current epoch |
//! | [`chat`], [`lanes`] | what a provider answered, and which conversation of a seat runs next |
//! | [`cluster`], [`members`], [`fitness`] | what the brokers report, the next change of the members, and which one should lead |
//! | [`backup`] | the files of a backup, the marker of a restore, and its floor |
//! | [`events`], [`runs`] | what nodes ask each other about events and scheduled messages |
//! | [`terminal`] | escapes what a terminal would obey |

// It serves the program `crewlet`, and has no promised API.
#![cfg_attr(not(internal_docs), doc(hidden))]

pub mod api;
pub mod backup;
pub mod chat;
pub mod cluster;
pub mod company;
pub mod events;
pub mod expected;
pub mod fault;
pub mod fitness;
pub mod lanes;
pub mod members;
pub mod node_file;
pub mod posture;
pub mod presence;
pub mod record;
pub mod runs;
pub mod terminal;
pub mod wait;
