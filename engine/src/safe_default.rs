//! What a caller does when an answer is unknown: each kind of answer has one safe default.
//!
//! `docs/reference/slots.md` lists the defaults with their reasons. Tests: in this file, and `tests/tests/cluster/outage_defaults.rs`.

use coordproto::answer::{BadArgument, Error, Unknown};

/// An answer with a safe default.
pub trait SafeDefault: Sized {
    /// Logs the unknown, and returns the answer that does the least harm.
    fn safe_default(unknown: Unknown) -> Self;
}

/// Replaces an unknown answer with its [`SafeDefault`].
pub trait OrSafeDefault {
    /// The answer; a call that can refuse its arguments also returns [`BadArgument`].
    type Output;

    /// Returns the answer, or the safe default of an unknown one. An invalid argument stays an error.
    fn or_safe_default(self) -> Self::Output;
}

impl<T: SafeDefault> OrSafeDefault for Result<T, Unknown> {
    type Output = T;

    fn or_safe_default(self) -> T {
        self.unwrap_or_else(T::safe_default)
    }
}

impl<T: SafeDefault> OrSafeDefault for Result<T, Error> {
    type Output = Result<T, BadArgument>;

    fn or_safe_default(self) -> Result<T, BadArgument> {
        match self {
            Ok(answer) => Ok(answer),
            Err(Error::BadArgument(error)) => Err(error),
            Err(Error::Unknown(unknown)) => Ok(T::safe_default(unknown)),
        }
    }
}

#[cfg(test)]
mod tests {
    use coordproto::answer::Cause;

    use super::*;

    #[derive(Debug, PartialEq)]
    struct Runs(bool);

    impl SafeDefault for Runs {
        fn safe_default(_: Unknown) -> Runs {
            Runs(false)
        }
    }

    #[test]
    fn only_an_unknown_answer_is_replaced() {
        let unknown = Unknown::settled("get", "a", Cause::Timeout);
        let invalid = BadArgument::new("name", "", "it cannot be empty");
        assert_eq!(Err::<Runs, _>(unknown.clone()).or_safe_default(), Runs(false));
        assert_eq!(Err::<Runs, _>(Error::from(unknown)).or_safe_default(), Ok(Runs(false)));
        assert_eq!(Err::<Runs, _>(Error::from(invalid.clone())).or_safe_default(), Err(invalid));
        assert_eq!(Ok::<_, Error>(Runs(true)).or_safe_default(), Ok(Runs(true)));
    }
}
