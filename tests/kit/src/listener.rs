//! Closes a listener at once. Tests: in this file.

use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;

/// Makes the port refuse connections, and frees it. A drop is not enough: a child that another test has just forked keeps the
/// socket until its `exec`, so a connection would be accepted and then reset.
pub fn stop_listening(listener: impl Into<OwnedFd>) {
    // Only Linux can shut a listener down.
    let _unsupported = TcpStream::from(listener.into()).shutdown(Shutdown::Both);
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn port_refuses_and_is_free_while_a_copy_of_its_socket_lives() {
        let address = ("127.0.0.1", crate::free_port());
        let listener = TcpListener::bind(address).unwrap();
        let _of_a_child = listener.try_clone().unwrap();
        super::stop_listening(listener);
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
        TcpListener::bind(address).unwrap();
    }
}
