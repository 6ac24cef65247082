//! A held lease as [the job](super::job) sees it, from the brokers or through nodes.
//!
//! Uses [`engine::Lease`] and [`super::remote`]. Tests: `engine/node/tests/node/lock_cli.rs`, `engine/node/tests/node/together/lock.rs`.

use engine::env::Instant;

use super::remote;

pub(super) enum Tenure {
    Direct(engine::Lease),
    Remote(remote::Lease),
}

impl Tenure {
    pub(super) fn token(&self) -> u64 {
        match self {
            Tenure::Direct(lease) => lease.token(),
            Tenure::Remote(lease) => lease.token(),
        }
    }

    /// The end of the time to work, unless a renewal succeeds.
    pub(super) fn good_until(&self) -> Instant {
        match self {
            Tenure::Direct(lease) => lease.handle().good_until(),
            Tenure::Remote(lease) => lease.good_until(),
        }
    }

    /// Whether the command may work now. False after a suspend of the machine, until a renewal succeeds.
    pub(super) fn is_held(&self) -> bool {
        match self {
            Tenure::Direct(lease) => lease.is_held(),
            Tenure::Remote(lease) => lease.is_held(),
        }
    }

    /// Completes before another owner can get the lease.
    pub(super) async fn lost(&self) {
        match self {
            Tenure::Direct(lease) => lease.lost().await,
            Tenure::Remote(lease) => lease.lost().await,
        }
    }

    /// Why the last renewal through a node failed.
    pub(super) fn failure(&self) -> Option<String> {
        match self {
            Tenure::Direct(_) => None,
            Tenure::Remote(lease) => lease.failure(),
        }
    }

    /// The error says why the result is unknown.
    pub(super) async fn release(self) -> Result<(), String> {
        match self {
            Tenure::Direct(lease) => lease.release().await.map(drop).map_err(|unknown| unknown.to_string()),
            Tenure::Remote(lease) => lease.release().await,
        }
    }
}
