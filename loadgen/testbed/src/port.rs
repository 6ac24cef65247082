//! TCP ports below the system's range for outgoing connections, which stay free between two starts of a server.

use std::io;
use std::net::UdpSocket;

use engine::env::Env;
use tokio::net::TcpSocket;

pub(crate) struct Port {
    pub(crate) number: u16,
    /// The UDP port of the same number. It tells other runs that the port is taken, also while its server is down.
    _mark: UdpSocket,
}

impl Port {
    pub(crate) fn reserve() -> io::Result<Port> {
        // With a run's own randomness, two runs at once would choose the same ports.
        let reserve = || {
            let number = 10_000 + Env::system().below(20_000) as u16;
            let port = Port { number, _mark: UdpSocket::bind(("127.0.0.1", number))? };
            // It never listens: a child that another thread forks would keep a listener until its `exec`.
            let probe = TcpSocket::new_v4()?;
            probe.set_reuseaddr(true)?;
            probe.bind(([127, 0, 0, 1], number).into()).map(|()| port)
        };
        (0..100).fold(reserve(), |port, _| port.or_else(|_| reserve()))
    }
}

/// Reserves a port until this process ends.
pub fn free_port() -> io::Result<u16> {
    Ok(std::mem::ManuallyDrop::new(Port::reserve()?).number)
}
