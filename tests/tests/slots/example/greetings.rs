//! Greeted newcomers: one node of the fleet says hello to each newcomer.

use super::greeting::Greeting;
use coordproto::answer::{Error, Unknown};
use engine::safe_default::SafeDefault;
use engine::slots::table::{CreateAnswer, Table};
use engine::store::Store;

/// The greeted newcomers of a fleet.
pub type Greetings<S> = Table<S, Greeting>;

/// Whether this node says hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "one node says hello"]
pub enum Greet {
    /// This node was the first to record the greeting.
    Hello,
    /// Another node has greeted the newcomer.
    Silence,
}

/// A second hello is odd, and a missing one is not.
impl SafeDefault for Greet {
    fn safe_default(unknown: Unknown) -> Greet {
        tracing::warn!(%unknown, "greeting_withheld");
        Greet::Silence
    }
}

/// Records a greeting. Of many concurrent calls for a newcomer, one says hello.
///
/// # Errors
/// An empty or too long handle, before anything is sent. Unknown.
pub async fn greet<S: Store>(greetings: &Greetings<S>, greeting: &Greeting) -> Result<Greet, Error> {
    Ok(match greetings.create(greeting).await? {
        CreateAnswer::Created(_) => Greet::Hello,
        CreateAnswer::Exists(_) => Greet::Silence,
    })
}
