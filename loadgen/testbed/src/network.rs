//! Relays on loopback between named ends, whose links can be delayed and cut. They need no privileges.
//!
//! The relays have their own thread, so a busy caller does not hold up its servers. Tests: `network/tests.rs`.

mod relay;
#[cfg(test)]
mod tests;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use engine::broker::{Route, Routes};
use engine::env::Env;
use engine::tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use self::relay::{Dialler, Relay, Shared};

/// The name of a dialler that a relay cannot tell from others.
pub const ANY: &str = "*";

/// Links that carry nothing, and take no new connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// Both ends of one link, or the one end of all its links.
    ends: Vec<String>,
    closes: bool,
}

impl Cut {
    /// Connections stay open and hold their data until the link heals, as when a network drops packets.
    pub fn silent(ends: &[&str]) -> Cut {
        Cut { ends: ends.iter().map(|end| (*end).to_owned()).collect(), closes: false }
    }

    /// Connections close, and lose the data in transit.
    pub fn closed(ends: &[&str]) -> Cut {
        Cut { closes: true, ..Cut::silent(ends) }
    }

    fn hits(&self, link: [&str; 2]) -> bool {
        self.ends.iter().all(|end| link.contains(&end.as_str()))
    }
}

/// Clones share the relays. Dropping the last one closes their connections.
#[derive(Clone)]
pub struct Network {
    shared: Arc<Shared>,
    runtime: Handle,
    _running: Arc<oneshot::Sender<()>>,
}

impl Network {
    pub fn new(env: &Env) -> io::Result<Network> {
        let own = Builder::new_current_thread().enable_all().build()?;
        let (running, dropped) = oneshot::channel();
        let runtime = own.handle().clone();
        tasks::thread("relays", move || own.block_on(dropped))?;
        let _entered = runtime.enter();
        Ok(Network { shared: Shared::new(env).into(), runtime: runtime.clone(), _running: running.into() })
    }

    /// Starts a relay, and returns the address at which `from` reaches the server `to`.
    pub fn relay(&self, from: &str, to: &str, server: SocketAddr) -> io::Result<SocketAddr> {
        self.listen(
            (Ipv4Addr::LOCALHOST, 0).into(),
            Relay { from: Dialler::Named(from.to_owned()), to: to.to_owned(), server },
        )
    }

    /// Starts the relay at which all other brokers reach that of a node.
    pub(crate) fn relay_member(
        &self,
        name: &str,
        public: SocketAddr,
        server: SocketAddr,
        has_tls: bool,
    ) -> io::Result<()> {
        self.shared.brokers.lock().insert(name.to_owned(), server);
        self.listen(
            public,
            Relay { from: if has_tls { Dialler::BySocket } else { Dialler::ById }, to: name.to_owned(), server },
        )
        .map(drop)
    }

    /// Delays every link, also its open connections.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.set_round_trip_of(ANY, round_trip);
    }

    /// Delays the links of one end. A link takes the longest time that is set for it.
    pub fn set_round_trip_of(&self, end: &str, round_trip: Duration) {
        self.shared.round_trips.lock().insert(end.to_owned(), round_trip);
    }

    /// Runs a task on the relays' thread. A probe there does not measure the delays of a busy caller.
    pub fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> tasks::Task<T> {
        let _entered = self.runtime.enter();
        tasks::spawn(work)
    }

    /// A connection through a relay like the others.
    pub async fn probe(&self) -> io::Result<Probe> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let near = TcpStream::connect(self.relay(ANY, ANY, listener.local_addr()?)?).await?;
        Ok(Probe { env: self.shared.env.clone(), near, far: listener.accept().await?.0 })
    }

    /// The setting that connects the members of an [`engine::broker::EmbeddedCluster`] through this network. Clients bypass it.
    pub fn routes(&self) -> Routes {
        let network = self.clone();
        Routes::Through(Arc::new(move |Route { from, to, address }| {
            network.relay(&format!("n{}", from + 1), &format!("n{}", to + 1), address).expect("a port on loopback")
        }))
    }

    fn listen(&self, address: SocketAddr, relay: Relay) -> io::Result<SocketAddr> {
        let _entered = self.runtime.enter();
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        tasks::detach(relay.serve(self.shared.clone(), listener.try_into()?));
        Ok(address)
    }

    /// Cuts links. A link that two faults cut stays cut until both have ended.
    pub fn cut(&self, cuts: &[Cut]) {
        self.shared.cuts.send_modify(|all| all.extend_from_slice(cuts));
        self.shared.closings.send_modify(|all| all.extend(cuts.iter().filter(|cut| cut.closes).cloned()));
    }

    /// Takes back one call of [`Network::cut`].
    pub fn heal(&self, cuts: &[Cut]) {
        for cut in cuts {
            self.shared.cuts.send_modify(|all| drop(all.extract_if(.., |other| other == cut).next()));
        }
    }

    pub fn heal_all(&self) {
        self.shared.cuts.send_modify(Vec::clear);
    }
}

/// Measures what a network really does, which depends on the machine's load.
pub struct Probe {
    env: Env,
    near: TcpStream,
    far: TcpStream,
}

impl Probe {
    pub async fn round_trip(&mut self) -> io::Result<Duration> {
        let sent = self.env.now();
        self.near.write_u8(0).await?;
        let byte = self.far.read_u8().await?;
        self.far.write_u8(byte).await?;
        self.near.read_u8().await.map(|_| self.env.now().since(sent))
    }
}
