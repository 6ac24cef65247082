//! How an operation ended: yes, no, unknown, or an error.

use coordproto::answer::Error;

/// The outcome of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A definite yes.
    Ok,
    /// A definite no.
    Refused,
    /// The operation may or may not have taken effect.
    Unknown,
    /// The operation failed with a bad argument or an invalid reply.
    Error,
}

impl Outcome {
    /// All outcomes, in the order of the counts.
    pub const ALL: [Outcome; 4] = [Outcome::Ok, Outcome::Refused, Outcome::Unknown, Outcome::Error];

    /// The outcome for an answer. `yes` tells which answers are a definite yes.
    pub fn of<T, E: Clone + Into<Error>>(answer: &Result<T, E>, yes: impl Fn(&T) -> bool) -> Outcome {
        match answer {
            Ok(value) if yes(value) => Outcome::Ok,
            Ok(_) => Outcome::Refused,
            Err(error) => match error.clone().into() {
                Error::Unknown(_) => Outcome::Unknown,
                // A bug in the load generator.
                Error::BadArgument(_) => Outcome::Error,
            },
        }
    }

    /// Whether the store gave a definite answer.
    pub fn is_definite(self) -> bool {
        matches!(self, Outcome::Ok | Outcome::Refused)
    }
}
