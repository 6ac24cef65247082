//! Reserves the ports of servers, also while they are down.
//!
//! The configuration of every member lists all route ports, because the size of the meta group follows from that list. The
//! ports must therefore be known before the first start, and stay reserved between a stop and the next start.
//!
//! On Linux, a socket that is bound but does not listen reserves a port. The server can still bind it, because Go sets
//! `SO_REUSEADDR`. Other systems refuse the second bind, so the port is released at once there. If another program takes
//! it, the member reports "address in use" when it starts.
//!
//! Tests: in this file.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::net::TcpSocket;

/// A reserved port.
pub struct ReservedPort {
    address: SocketAddr,
    #[cfg(target_os = "linux")]
    _held: TcpSocket,
}

impl ReservedPort {
    /// Reserves a free port on loopback until this is dropped.
    pub fn reserve() -> io::Result<ReservedPort> {
        ReservedPort::reserve_at((Ipv4Addr::LOCALHOST, 0).into())
    }

    /// Reserves this address until this is dropped. Fails if another program listens there.
    pub(super) fn reserve_at(address: SocketAddr) -> io::Result<ReservedPort> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let address = socket.local_addr()?;
        Ok(ReservedPort {
            address,
            #[cfg(target_os = "linux")]
            _held: socket,
        })
    }

    /// The address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_held_port_is_given_to_its_server_and_to_no_one_else() {
        let held = ReservedPort::reserve().unwrap();
        // More attempts than the kernel has ephemeral ports of one parity, so it offers every free port.
        for _ in 0..40_000 {
            let other = TcpSocket::new_v4().unwrap();
            other.set_reuseaddr(true).unwrap();
            other.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            assert_ne!(other.local_addr().unwrap(), held.address());
        }
        // Twice, like a server that is restarted. std sets SO_REUSEADDR, as Go does.
        for _ in 0..2 {
            let server = std::net::TcpListener::bind(held.address()).unwrap();
            let client = std::net::TcpStream::connect(held.address()).unwrap();
            drop((server.accept().unwrap(), client));
            kit::stop_listening(server);
        }
    }
}
