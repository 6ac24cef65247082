//! How the members of a cluster reach each other.
//!
//! Fault tests can provide their own sockets between members, and cut them to simulate a network partition. Do not use this
//! in production: it adds a hop to every replicated write.
//!
//! Tests: in `config`.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// How the members of a cluster reach each other.
#[derive(Clone, Default)]
pub enum Routes {
    /// Members dial each other.
    #[default]
    Direct,
    /// Members dial only the addresses that this function returns, for fault tests. It runs once for each [`Route`], before
    /// any member listens. The caller must forward connections to [`Route::address`]. Clients still reach every member
    /// directly.
    Through(Arc<dyn Fn(Route) -> SocketAddr + Send + Sync>),
}

/// The connection between two members. The later member dials the earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The index of the member that dials.
    pub from: usize,
    /// The index of the member that is dialled.
    pub to: usize,
    /// The address of that member.
    pub address: SocketAddr,
}

impl Routes {
    /// The addresses that member `own` dials: those of the members before it.
    ///
    /// Only the later of two members dials. If both dial, both connections close as duplicates and retry after a second.
    /// That can delay the first meta leader by 4 to 9 s.
    pub fn dialled(&self, own: usize, listening: &[SocketAddr]) -> Vec<String> {
        let dialled = listening[..own].iter().enumerate().map(|(to, &address)| match self {
            Routes::Through(dial) => dial(Route { from: own, to, address }).to_string(),
            Routes::Direct => address.to_string(),
        });
        dialled.collect()
    }
}

impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Routes::Direct => "Direct",
            Routes::Through(_) => "Through(..)",
        })
    }
}
