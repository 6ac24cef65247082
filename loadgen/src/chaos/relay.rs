//! A relay on loopback in front of each member's broker, so that a run can cut the link between any two members.
//!
//! Brokers also dial the addresses that they learn from each other, so a relay must find out who dials: a route begins with the
//! dialler's server id, and each broker greets with its id. Tests: `tests/relay.rs`.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use engine::env::Env;
use engine::tasks::{self, Task};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// How long the relay may take to find out who dials. The broker dials again after that.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
/// The pause after a failed `accept`, for example without a free file descriptor.
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);
const CHUNK: usize = 64 * 1024;

/// A cut link between two members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) between: [String; 2],
    /// Whether its connections close. Otherwise they stay open, and hold their data until the link heals.
    pub(super) closes: bool,
}

/// The links between the members. Clones share them.
#[derive(Clone)]
pub(super) struct Links(Arc<Shared>);

struct Shared {
    env: Env,
    cuts: watch::Sender<Vec<Cut>>,
    /// The port at which each member's broker accepts routes.
    ports: Mutex<BTreeMap<String, u16>>,
    /// The member of each server id. Every process of a broker has a new id.
    ids: Mutex<BTreeMap<String, String>>,
}

/// The relay of one member. Dropping it closes its connections.
pub(super) struct Relay {
    pub(super) address: SocketAddr,
    _accepting: Task<()>,
}

impl Links {
    pub(super) fn new(env: Env) -> Links {
        Links(Arc::new(Shared { env, cuts: watch::Sender::default(), ports: Mutex::default(), ids: Mutex::default() }))
    }

    /// Starts the relay for a member whose broker listens on `port`.
    pub(super) fn relay(&self, member: &str, port: u16) -> io::Result<Relay> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let (address, listener) = (listener.local_addr()?, TcpListener::from_std(listener)?);
        self.0.ports.lock().insert(member.to_owned(), port);
        let (shared, member) = (self.0.clone(), member.to_owned());
        let accepting = tasks::spawn(async move {
            let mut routes = FuturesUnordered::new();
            loop {
                tokio::select! {
                    accepted = listener.accept() => match accepted {
                        Ok((dialler, _)) => routes.push(shared.route(dialler, &member, port)),
                        Err(_) => shared.env.sleep(ACCEPT_AGAIN).await,
                    },
                    // The dialler notices the end, and dials again.
                    Some(_ended) = routes.next() => {}
                }
            }
        });
        Ok(Relay { address, _accepting: accepting })
    }

    /// Cuts links. A link that two faults cut stays cut until both have ended.
    pub(super) fn cut(&self, cuts: &[Cut]) {
        self.0.cuts.send_modify(|all| all.extend_from_slice(cuts));
    }

    /// Takes back one call of [`Links::cut`].
    pub(super) fn heal(&self, cuts: &[Cut]) {
        self.0.cuts.send_modify(|all| {
            for cut in cuts {
                if let Some(place) = all.iter().position(|other| other == cut) {
                    all.remove(place);
                }
            }
        });
    }
}

impl Shared {
    /// Carries one route until a side ends it, or a cut closes it.
    async fn route(&self, dialler: TcpStream, to: &str, port: u16) -> io::Result<()> {
        dialler.set_nodelay(true)?;
        let (from_dialler, to_dialler) = dialler.into_split();
        let (mut from_dialler, mut connect) = (BufReader::new(from_dialler), String::new());
        let identified = async {
            from_dialler.read_line(&mut connect).await?;
            self.member(&field(&connect, "name")?).await
        };
        let from = self.env.within(self.env.now() + KNOWN_WITHIN, identified).await;
        let from = from.map_err(|_| io::ErrorKind::TimedOut)??;
        let hits = |cut: &Cut| cut.between == [&*from, to] || cut.between == [to, &*from];
        if self.cuts.borrow().iter().any(hits) {
            return Ok(());
        }
        let dialled = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        dialled.set_nodelay(true)?;
        let (from_dialled, to_dialled) = dialled.into_split();
        let mut cuts = self.cuts.subscribe();
        tokio::select! {
            ended = self.carry(connect.as_bytes().chain(from_dialler), to_dialled, hits) => ended,
            ended = self.carry(from_dialled, to_dialler, hits) => ended,
            _closed = cuts.wait_for(|cuts| cuts.iter().any(|cut| cut.closes && hits(cut))) => Ok(()),
        }
    }

    /// Forwards one direction. During a cut it holds what it has read, including an end of stream.
    async fn carry(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        hits: impl Fn(&Cut) -> bool,
    ) -> io::Result<()> {
        let (mut chunk, mut cuts) = (vec![0; CHUNK], self.cuts.subscribe());
        loop {
            let read = from.read(&mut chunk).await;
            cuts.wait_for(|cuts| !cuts.iter().any(&hits)).await.map(drop).map_err(io::Error::other)?;
            match read? {
                0 => return Ok(()),
                read => to.write_all(&chunk[..read]).await?,
            }
        }
    }

    /// The member whose broker has this server id. A frozen broker never greets, so all are asked at once.
    async fn member(&self, id: &str) -> io::Result<String> {
        let known = self.ids.lock().get(id).cloned();
        if let Some(member) = known {
            return Ok(member);
        }
        let ports = self.ports.lock().clone();
        let mut greetings: FuturesUnordered<_> =
            ports.into_iter().map(|(member, port)| greeting(member, port)).collect();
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
async fn greeting(member: String, port: u16) -> io::Result<(String, String)> {
    let mut info = String::new();
    BufReader::new(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?).read_line(&mut info).await?;
    Ok((member, field(&info, "server_id")?))
}

/// A text field of the JSON object in a line of the NATS protocol.
fn field(line: &str, name: &str) -> io::Result<String> {
    let object: Value = serde_json::from_str(line.split_once(' ').ok_or_else(unknown)?.1)?;
    object[name].as_str().map(str::to_owned).ok_or_else(unknown)
}
