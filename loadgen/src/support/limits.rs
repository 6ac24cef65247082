//! Checks the limit on open files before a run starts anything.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// For each embedded broker: two reserved ports, output, log, and readiness checks.
const OF_A_BROKER: u64 = 12;

/// With relays between the brokers, each needs this many times as many.
pub(crate) const WITH_RELAYS: u8 = 5;

/// For the process: the runtime, signals, standard streams, the report.
const OF_THE_PROCESS: u64 = 40;

/// The limit on open files is too low.
#[derive(Debug, thiserror::Error)]
#[error(
    "{clients} {of} need about {needed} open files, and this process may open {limit} (`ulimit -Hn`): raise that limit, or ask for fewer --{of}"
)]
pub(crate) struct TooFewFiles {
    clients: usize,
    of: &'static str,
    needed: u64,
    limit: u64,
}

/// Checks that this many clients, of the kind `of`, can open `files` each, and raises the process's soft limit if needed.
///
/// # Errors
/// When the hard limit is too low. Nothing was started.
pub(crate) fn ensure((clients, of, files): (usize, &'static str, u64), brokers: u8) -> Result<(), TooFewFiles> {
    let needed = needed(clients as u64 * files, brokers);
    // `None` means unlimited.
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current.is_none_or(|current| current >= needed) {
        return Ok(());
    }
    let raised = Rlimit { current: maximum.map(|maximum| maximum.min(needed)), maximum };
    let limit = match setrlimit(Resource::Nofile, raised) {
        Ok(()) => maximum,
        Err(_) => current,
    };
    match limit {
        Some(limit) if limit < needed => Err(TooFewFiles { clients, of, needed, limit }),
        _ => Ok(()),
    }
}

fn needed(of_clients: u64, brokers: u8) -> u64 {
    of_clients + u64::from(brokers) * OF_A_BROKER + OF_THE_PROCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shipped_settings_fit_the_usual_limit() {
        assert!(needed(200, 3) < 1024, "{}", needed(200, 3));
        assert!(needed(2000, 5) > 1024);
    }

    #[test]
    fn the_error_names_both_numbers() {
        let error = TooFewFiles { clients: 100, of: "nodes", needed: 276, limit: 64 }.to_string();
        assert!(
            error.contains("100 nodes")
                && error.contains("fewer --nodes")
                && error.contains("276")
                && error.contains("64 (`ulimit -Hn`)"),
            "{error}"
        );
    }
}
