//! Times a synced write of a member's own server, to a stream that has its only replica there.
//!
//! The stream is in the account for readiness checks. Uses `access`. Tests: `engine/node/tests/node/faults/fitness.rs`.

use std::sync::Arc;
use std::time::Duration;

use async_nats::Client;
use async_nats::connection::State;
use coordproto::answer::{Cause, Unknown};
use engine::broker::access::Access;
use engine::broker::member::ClusterMember;
use engine::broker::output::ServerAlarm;
use engine::broker::process::ServerProcess;
use engine::env::Env;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::blocks::number;

/// After this many refused writes the stream is deleted. That of a member that was retired and is back has no replica.
const REFUSALS_MAX: u32 = 8;

/// The tag of a member's server, and the name and the subject of its stream.
pub(super) fn tag(member: &str) -> String {
    format!("crewlet-disk-{:016x}", number(&Sha256::digest(member)[..8]))
}

/// Measures the disk of a member's server.
#[derive(Clone)]
pub struct DiskProbe {
    access: Access,
    stream: String,
    slot: Arc<ServerProcess>,
    env: Env,
    client: Option<Client>,
    refusals: u32,
    /// The process whose last write had no reply.
    silent: Option<u32>,
}

#[derive(Serialize)]
struct ProbeStream<'a> {
    name: &'a str,
    max_msgs: u8,
    placement: Placement<'a>,
}

#[derive(Serialize)]
struct Placement<'a> {
    tags: [&'a str; 1],
}

#[derive(Deserialize)]
struct Acknowledgement {
    seq: u64,
}

impl DiskProbe {
    pub(super) fn new(server: &ClusterMember) -> DiskProbe {
        let access = server.trial.clone();
        let slot = server.slot.clone();
        let env = server.env.clone();
        DiskProbe { access, stream: tag(&server.name), slot, env, client: None, refusals: 0, silent: None }
    }

    /// The time of one write, or `limit` if it takes longer.
    ///
    /// # Errors
    /// Unknown, if the server takes no connection, refuses the write, or has reported a write error. The first call only
    /// creates the stream.
    pub async fn measure(&mut self, limit: Duration) -> Result<Duration, Unknown> {
        let env = self.env.clone();
        let unknown = |cause| Unknown::settled("probe", "disk", cause);
        // Such a server gives no reply, although its disk does not hang. Its supervisor restarts it.
        if matches!(*self.slot.alarms().borrow(), Some(ServerAlarm::Write(_))) {
            self.silent = None;
            return Err(unknown(Cause::NoResponders));
        }
        let client = match self.client.take().filter(|client| client.connection_state() == State::Connected) {
            Some(client) => Ok(client),
            None => {
                let connected = env.within(env.now() + limit, Box::pin(self.access.connect_once())).await;
                connected.map_or(Err(Cause::Timeout), |client| client.map_err(|_| Cause::Disconnected))
            }
        };
        // A hung write can block new connections too.
        if self.silent.take().is_some_and(|pid| client.is_err() && self.slot.pid() == Some(pid)) {
            self.silent = self.slot.pid();
            return Ok(limit);
        }
        let client = client.map_err(unknown)?;
        let sent = env.now();
        // The client library never forgets a request without a reply, so that ends the connection.
        let Ok(reply) = env.within(sent + limit, client.request(self.stream.clone(), "".into())).await else {
            self.silent = self.slot.pid();
            return Ok(limit);
        };
        self.client = Some(client.clone());
        if let Ok(Ok(Acknowledgement { seq: 1.. })) = reply.map(|reply| serde_json::from_slice(&reply.payload)) {
            self.refusals = 0;
            return Ok(env.now().since(sent));
        }
        self.refusals = (self.refusals + 1) % REFUSALS_MAX;
        let name = &*self.stream;
        let verb = if self.refusals == 0 { "DELETE" } else { "CREATE" };
        let settings = ProbeStream { name, max_msgs: 1, placement: Placement { tags: [name] } };
        let body =
            if self.refusals == 0 { Vec::new() } else { serde_json::to_vec(&settings).expect("it has a JSON form") };
        // The next write shows the result.
        let asked = client.publish_with_reply(format!("$JS.API.STREAM.{verb}.{name}"), client.new_inbox(), body.into());
        Err(unknown(asked.await.map_or(Cause::Disconnected, |()| Cause::NoResponders)))
    }

    /// Kills the server, whose disk hangs. It is started again, as after a crash. Returns `false` for one that does not
    /// run, or that a signal has stopped.
    ///
    /// # Errors
    /// If the system refuses the signal.
    pub fn kill_server(&self) -> std::io::Result<bool> {
        self.slot.crash()
    }
}
