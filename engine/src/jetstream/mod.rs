//! One connection to the broker, and the JetStream requests over it.
//!
//! Many tasks share one connection and one reply subscription. Every request has a deadline. Reads are sent again until
//! their deadline, because a dead leader never answers. So are the creation and deletion of consumers, whose names the
//! client chooses. `resend` limits their rate. A write is sent once. Without a trustworthy reply, it is unknown.
//!
//! What this module guarantees:
//! - A reply comes from the stream's leader, or from a member that believes it leads. A member that is cut off does so for
//!   up to 20 s. Replies older than what this connection knows are rejected as stale.
//! - A batch read returns one replica's records at one instant. They may be stale, so it also returns the replica's last sequence.
//! - A full scan returns one replica's records, but not of one instant.
//! - A lost connection ends every pending request at once, as unknown. Without a connection, nothing is sent or queued.
//! - When the server announces its stop, the connection moves to another one between two requests; see `lame_duck`.
//! - With several servers, it leaves one through which no leader answers; see `roaming`.
//! - A payload that is too large for the broker is refused here. The broker would close the connection.
//! - Requests and bytes in flight are limited, and urgent requests go first; see `flow`.
//! - A dropped request leaves nothing behind. Its late reply reaches no other request.
//!
//! A write that was queued just before a disconnect may still be sent after the reconnect. It is unknown and in doubt.
//!
//! Uses `async_nats`. Tests: `engine/tests/engine/jetstream.rs`, `engine/tests/engine/direct.rs`.

mod batch_get;
mod connection;
mod consumer;
mod counters;
mod deliveries;
mod flow;
mod full_scan;
mod lame_duck;
mod message;
mod publish;
mod read;
mod refusals;
mod reply_router;
mod request;
mod resend;
mod roaming;
mod stream;
mod traffic;
mod walk;
// Public only for the benches, which measure it without a broker.
#[doc(hidden)]
pub mod pending;

pub use crate::meter::{CostMeter, OperationCost};
pub(crate) use batch_get::RecordBatch;
pub use batch_get::{BatchGet, BatchSnapshot, StreamRecord};
pub use connection::{ConnectError, ConnectionOptions, Jetstream, ServerInfo};
pub use consumer::{ConsumerScan, ScanValues};
pub use counters::{ConnectionStats, KINDS, RequestKind};
pub use deliveries::ConsumerDelivery;
pub use full_scan::FullScan;
pub use message::IncomingRequest;
pub use publish::{MarkerKind, PublishOptions};
pub use reply_router::LinkState;
pub(crate) use roaming::RoamingServers;
pub use traffic::BucketTraffic;
pub(crate) use traffic::TrafficCounters;
