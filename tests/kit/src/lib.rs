//! What the tests of all packages share. It does not depend on the node, so the node's unit tests can use it too.
#![expect(missing_docs, reason = "only this repository's tests use the package")]

mod command;
mod fleet;
mod hooked;
mod listener;
mod node;
mod pki;
pub mod provider;
mod wait;

pub use self::command::{built, run, script, text};
pub use self::fleet::{Fleet, ROUTED, TOKEN};
pub use self::hooked::{Hooked, Hooks};
pub use self::listener::stop_listening;
pub use self::node::{Node, free_port};
pub use self::pki::Authority;
pub use self::wait::{SOON, Wait, until, until_gone};
