//! Carries the connections to one server.
//!
//! Brokers also dial the addresses that they learn from each other, so a member's relay must find out who dials: a route begins
//! with the dialler's server id, and each broker greets with its id. Tests: `tests.rs`.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};

use super::{ANY, Cut};
use crate::alarm::Alarm;

/// How long the relay may take to find out who dials. The broker dials again after that.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// The pause after a failed `accept`, for example without a free file descriptor.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
const CHUNK: usize = 64 * 1024;
/// The most bytes in transit in one direction, as in the largest TCP window of Linux.
const WINDOW_BYTES: usize = 4 << 20;

/// How a relay knows who dials.
pub(super) enum Dialler {
    Named(String),
    /// Any broker, by the id that it sends.
    ById,
    /// TLS hides the id, so by the process that has the socket.
    BySocket,
}

pub(super) struct Relay {
    pub(super) from: Dialler,
    pub(super) to: String,
    pub(super) server: SocketAddr,
}

impl Relay {
    pub(super) async fn serve(self, shared: Arc<Shared>, listener: TcpListener) {
        let mut connections = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept() => match accepted {
                    Ok((dialler, _)) => connections.push(self.connect(&shared, dialler)),
                    Err(_) => shared.env.sleep(ACCEPT_AGAIN).await,
                },
                // The dialler notices the end, and dials again.
                Some(_ended) = connections.next() => {}
            }
        }
    }

    /// Carries one connection until a side ends it, or a cut closes it.
    async fn connect(&self, shared: &Shared, dialler: TcpStream) -> io::Result<()> {
        dialler.set_nodelay(true)?;
        let ends = [dialler.peer_addr()?.port(), dialler.local_addr()?.port()];
        let (from_dialler, to_dialler) = dialler.into_split();
        let mut from_dialler = BufReader::new(from_dialler);
        let mut connect = String::new();
        let identified = async {
            match &self.from {
                Dialler::Named(from) => return Ok(from.clone()),
                Dialler::BySocket => {
                    let brokers = shared.brokers.lock().clone();
                    let found = engine::tasks::blocking(move || crate::process::dialler(ends, brokers)).await;
                    return Ok(found.unwrap_or_else(|| ANY.to_owned()));
                }
                Dialler::ById => {}
            }
            from_dialler.read_line(&mut connect).await?;
            shared.member(&field(&connect, "name")?).await
        };
        let from = shared.env.within(shared.env.now() + KNOWN_WITHIN, identified).await.map_err(io::Error::other)??;
        let link = [&*from, &*self.to];
        let mut closings = shared.closings.subscribe();
        let earlier = closings.borrow().len();
        if is_cut(&shared.cuts.borrow(), link) {
            return Ok(());
        }
        let server = TcpStream::connect(self.server).await?;
        server.set_nodelay(true)?;
        let (from_server, to_server) = server.into_split();
        tokio::select! {
            ended = shared.carry(connect.as_bytes().chain(from_dialler), to_server, link) => ended,
            ended = shared.carry(from_server, to_dialler, link) => ended,
            _closed = closings.wait_for(|all| is_cut(&all[earlier..], link)) => Ok(()),
        }
    }
}

fn is_cut(cuts: &[Cut], link: [&str; 2]) -> bool {
    cuts.iter().any(|cut| cut.hits(link))
}

/// What the relays of one network share.
pub(super) struct Shared {
    pub(super) env: Env,
    alarm: Alarm,
    /// The round trip of the links of each end.
    pub(super) round_trips: Mutex<BTreeMap<String, Duration>>,
    pub(super) cuts: watch::Sender<Vec<Cut>>,
    /// Every closing cut so far, so that a connection misses none that heals at once.
    pub(super) closings: watch::Sender<Vec<Cut>>,
    /// Where each node's broker accepts routes.
    pub(super) brokers: Mutex<BTreeMap<String, SocketAddr>>,
    /// The node of each server id. Every process of a broker has a new id.
    ids: Mutex<BTreeMap<String, String>>,
}

impl Shared {
    pub(super) fn new(env: &Env) -> Shared {
        let (round_trips, cuts, closings, brokers, ids) = Default::default();
        Shared { env: env.clone(), alarm: Alarm::new(env), round_trips, cuts, closings, brokers, ids }
    }

    /// Forwards one direction, half a round trip later. During a cut it holds what it has read, including an end of stream.
    pub(super) async fn carry(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        link: [&str; 2],
    ) -> io::Result<()> {
        let window = Semaphore::new(WINDOW_BYTES);
        let (sent, mut in_transit) = mpsc::unbounded_channel();
        // Reading goes on during a delay, or the delays of successive chunks would add up.
        let reading = async {
            let mut buffer = vec![0; CHUNK];
            loop {
                // A reset ends the stream too.
                let length = from.read(&mut buffer).await.unwrap_or_default();
                let room = window.acquire_many(length as u32).await;
                let due = self.env.now() + self.round_trip(link) / 2;
                if sent.send((due, buffer[..length].to_vec(), room)).is_err() || length == 0 {
                    return pending().await;
                }
            }
        };
        let writing = async {
            let mut cuts = self.cuts.subscribe();
            while let Some((due, chunk, _room)) = in_transit.recv().await {
                self.alarm.wait_until(due).await;
                cuts.wait_for(|cuts| !is_cut(cuts, link)).await.map(drop).map_err(io::Error::other)?;
                if chunk.is_empty() {
                    return Ok(());
                }
                // The other direction still delivers what this peer sent before it closed.
                if to.write_all(&chunk).await.is_err() {
                    break;
                }
            }
            pending().await
        };
        tokio::select! {
            ended = reading => ended,
            ended = writing => ended,
        }
    }

    fn round_trip(&self, link: [&str; 2]) -> Duration {
        let all = self.round_trips.lock();
        [ANY, link[0], link[1]].iter().filter_map(|end| all.get(*end)).max().copied().unwrap_or_default()
    }

    /// The member whose broker has this server id. A frozen broker never greets, so all are asked at once.
    async fn member(&self, id: &str) -> io::Result<String> {
        let known = self.ids.lock().get(id).cloned();
        if let Some(member) = known {
            return Ok(member);
        }
        let brokers = self.brokers.lock().clone();
        let mut greetings: FuturesUnordered<_> =
            brokers.into_iter().map(|(member, address)| greeting(member, address)).collect();
        while let Some(greeted) = greetings.next().await {
            if let Ok((member, its)) = greeted
                && its == id
            {
                self.ids.lock().insert(id.to_owned(), member.clone());
                return Ok(member);
            }
        }
        Err(unknown())
    }
}

fn unknown() -> io::Error {
    io::Error::other("the dialler is no member's broker")
}

/// The member, and the server id with which its broker greets.
async fn greeting(member: String, address: SocketAddr) -> io::Result<(String, String)> {
    let mut info = String::new();
    BufReader::new(TcpStream::connect(address).await?).read_line(&mut info).await?;
    Ok((member, field(&info, "server_id")?))
}

/// A text field of the JSON object in a line of the NATS protocol.
fn field(line: &str, name: &str) -> io::Result<String> {
    let object: Value = serde_json::from_str(line.split_once(' ').ok_or_else(unknown)?.1)?;
    object[name].as_str().map(str::to_owned).ok_or_else(unknown)
}
