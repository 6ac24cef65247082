//! The exit codes of the load generator.

use std::process::ExitCode;

/// The reason for the exit, with its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// The run ended without an anomaly.
    Ok = 0,
    /// The run found an anomaly, or the generator itself failed.
    Failed = 1,
    /// Invalid arguments.
    Usage = 2,
    /// The run missed a service level, or is worse than its baseline.
    Missed = 3,
    /// The store is unreachable or does not answer, or two reports cannot be compared.
    Unavailable = 4,
    /// SIGINT ended the run early; the report is partial.
    Interrupted = 130,
    /// SIGTERM ended the run early; the report is partial.
    Terminated = 143,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_codes_are_part_of_the_interface() {
        let all =
            [Exit::Ok, Exit::Failed, Exit::Usage, Exit::Missed, Exit::Unavailable, Exit::Interrupted, Exit::Terminated];
        assert_eq!(all.map(|exit| exit as u8), [0, 1, 2, 3, 4, 130, 143]);
    }
}
