//! Chooses another node for a command while its usual one is down. It does so before the first request, so none is sent twice.
//!
//! Tests: `engine/node/tests/node/unattended/init.rs`.

use std::io::{self, Read};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use reqwest::Url;

use super::output::tell;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The first of `nodes` that runs. A list that does not begin with `api` may be that of another fleet. It blocks.
pub(super) fn instead_of<'a>(api: &str, nodes: &'a str) -> Option<&'a str> {
    let mut nodes = nodes.split(',').map(str::trim);
    nodes.next().filter(|first| *first == api && !listens(first))?;
    nodes.find(|node| listens(node)).inspect(|node| tell!("crewlet: warning: {api} is down, so this asks {node}"))
}

fn listens(api: &str) -> bool {
    let mut addresses = Url::parse(api).into_iter().flat_map(|url| url.socket_addrs(|| None)).flatten();
    addresses.any(|address| greet(address).is_ok())
}

/// The system accepts connections for a frozen node too. Only one that runs closes its end in turn.
fn greet(address: SocketAddr) -> io::Result<usize> {
    let mut stream = TcpStream::connect_timeout(&address, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    stream.shutdown(Shutdown::Write)?;
    stream.read(&mut [0])
}
