//! The leases of HTTP clients: which names they may use, what proves a holder, and how many may wait.
//!
//! A node keeps no state of such a lease. The record's owner has a digest of the holder's secret, so every node can check it.
//!
//! Uses the engine's line of waiters. See `docs/internals/leases.md`. Tests: `leases/tests.rs`, `engine/node/tests/node/together/http_leases.rs`.

mod observers;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;
use std::time::Duration;

use coordproto::answer::{BadArgument, Error, Unknown};
use coordproto::key::Resource;
use coordproto::lease::LeaseRequest;
use coordproto::record::lease::TenureValue;
use coordproto::slot::DUTY_TTL_MAX;
use crewlet_state::fleet_store::FleetStore;
use engine::coordination::waiters::{WaitError, WaitLimits};
use engine::env::{Env, Instant};
use engine::lease::{CurrentHolder, DelegatedGrant};
use sha2::{Digest, Sha256};

use self::observers::Watches;
pub(crate) use self::observers::{OBSERVERS_MAX, Snapshot, Target};

/// The longest wait of one acquire. The rest of the request's time is for the last claim.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(20);

/// The most acquires that wait on a node for one lease. A crowd there leaves room to wait for other leases.
const WAITERS_OF_LEASE_MAX: usize = 256;

/// The most acquires that wait on a node for all leases.
pub(crate) const WAITERS_MAX: usize = 512;

/// The shortest TTL. It leaves a holder 750 ms.
pub(crate) const TTL_MIN: Duration = Duration::from_secs(1);

/// The TTL of an acquire that names none.
pub(crate) const TTL_DEFAULT: Duration = Duration::from_secs(30);

/// The longest name of a holder and the longest secret, in bytes.
const TEXT_BYTES_MAX: usize = 128;

/// The longest value, in bytes. Each renewal writes it again.
const VALUE_BYTES_MAX: usize = 1024;

/// The shortest secret, in bytes. Two clients with one secret would be one holder.
const SECRET_BYTES_MIN: usize = 16;

/// The class of a name without one, as in `crewlet lock`.
pub(crate) const DEFAULT_CLASS: &str = "lock";

/// The classes in which the fleet claims. A node of a later release may have duties that this one does not know.
const RESERVED: [&str; 3] = ["seat", "node", "worker"];

/// Yes with the stored write, or no with the resource's holder.
pub(crate) type Answer = Result<DelegatedGrant, CurrentHolder>;

/// Why there is neither a yes nor a no.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum LeaseError {
    #[error("the class {0:?} is the fleet's own")]
    Reserved(String),
    #[error("the node is stopping")]
    Stopping,
    #[error("the lease is held, and the node has reached its limit of {most} acquires that wait for {what}")]
    Busy { most: usize, what: &'static str },
    #[error("the node has reached its limit of {most} {what}")]
    Crowded { most: usize, what: &'static str },
    #[error(transparent)]
    Store(#[from] Error),
}

impl From<BadArgument> for LeaseError {
    fn from(error: BadArgument) -> LeaseError {
        LeaseError::Store(error.into())
    }
}

impl From<WaitError> for LeaseError {
    fn from(error: WaitError) -> LeaseError {
        match error {
            WaitError::Stopping => LeaseError::Stopping,
            WaitError::LimitOfOneLease => LeaseError::Busy { most: WAITERS_OF_LEASE_MAX, what: "one lease" },
            WaitError::LimitOfAllLeases => LeaseError::Busy { most: WAITERS_MAX, what: "any lease" },
            WaitError::Store(error) => LeaseError::Store(error),
        }
    }
}

impl From<Unknown> for LeaseError {
    fn from(unknown: Unknown) -> LeaseError {
        LeaseError::Store(unknown.into())
    }
}

/// A resource that a client may hold.
#[derive(Clone)]
pub(crate) struct Name(Resource);

impl Name {
    pub(crate) fn parse(name: &str) -> Result<Name, LeaseError> {
        let whole = if name.contains(':') { name.to_owned() } else { format!("{DEFAULT_CLASS}:{name}") };
        let resource = Resource::parse(&whole)?;
        check_class(resource.class())?;
        Ok(Name(resource))
    }

    pub(crate) fn as_str(&self) -> &str {
        self.0.name()
    }

    /// The end of the record's owner. With the TTL in it, a late acquire cannot shorten a lease that its secret holds.
    fn digest(&self, ttl: Duration, secret: &str) -> String {
        let text = format!("{}\n{}\n{secret}", self.0.key(), ttl.as_millis());
        hex(&Sha256::digest(text)[..16])
    }

    fn is_holder(&self, secret: &str) -> impl Fn(&str, Duration) -> bool {
        move |owner, ttl| owner.rsplit_once(':').is_some_and(|(_, digest)| digest == self.digest(ttl, secret))
    }
}

/// What an acquire asks for. Equal terms name one holder.
pub(crate) struct Terms<'a> {
    /// A label for people.
    pub(crate) holder: &'a str,
    pub(crate) secret: &'a str,
    pub(crate) ttl: Duration,
    /// What observers read. A repeat keeps the first one.
    pub(crate) value: Option<&'a str>,
}

impl Terms<'_> {
    fn request(&self, name: &Name) -> Result<LeaseRequest, BadArgument> {
        check_length("holder", self.holder, 1..=TEXT_BYTES_MAX)?;
        check_secret(self.secret)?;
        check_length("value", self.value.unwrap_or_default(), 0..=VALUE_BYTES_MAX)?;
        if !(TTL_MIN..=DUTY_TTL_MAX).contains(&self.ttl) {
            let rule = format!("from {} to {} ms", TTL_MIN.as_millis(), DUTY_TTL_MAX.as_millis());
            return Err(BadArgument::new("ttl_ms", self.ttl.as_millis().to_string(), rule));
        }
        let owner = format!("{}:{}", self.holder, name.digest(self.ttl, self.secret));
        let meta = self.value.map(|value| TenureValue::meta(&owner, value));
        Ok(LeaseRequest { meta, ..LeaseRequest::new(name.0.clone(), owner, self.ttl) })
    }
}

pub(crate) fn check_secret(secret: &str) -> Result<(), BadArgument> {
    check_length("secret", secret, SECRET_BYTES_MIN..=TEXT_BYTES_MAX)
}

fn check_class(class: &str) -> Result<(), LeaseError> {
    // `Seat` is another class to the store, but not to a person who reads a listing.
    if RESERVED.iter().any(|reserved| reserved.eq_ignore_ascii_case(class)) {
        return Err(LeaseError::Reserved(class.to_owned()));
    }
    Ok(())
}

/// The error has only the length, because the text may be a secret.
fn check_length(what: &'static str, text: &str, bytes: RangeInclusive<usize>) -> Result<(), BadArgument> {
    if bytes.contains(&text.len()) {
        return Ok(());
    }
    let rule = format!("from {} to {} bytes", bytes.start(), bytes.end());
    Err(BadArgument::new(what, format!("{} bytes", text.len()), rule))
}

/// A secret from the system's random numbers.
pub(crate) fn new_secret() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(hex(&bytes))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Claims, renews and releases for clients. Clones share the watches of observers.
#[derive(Clone)]
pub(crate) struct Leases {
    env: Env,
    fleet_store: FleetStore,
    watches: Watches,
}

impl Leases {
    pub(crate) fn new(env: Env, fleet_store: FleetStore) -> Leases {
        Leases { watches: Watches::default(), env, fleet_store }
    }

    /// Claims a lease, and tries again up to `until`. Dropping the future ends the wait, and rolls a claim under way back.
    pub(crate) async fn acquire(
        &self,
        name: &Name,
        terms: &Terms<'_>,
        until: Instant,
        is_stopping: impl Fn() -> bool + Sync,
    ) -> Result<Answer, LeaseError> {
        let request = terms.request(name)?;
        let limits = WaitLimits::new(WAITERS_OF_LEASE_MAX, WAITERS_MAX);
        Ok(self.fleet_store.queued().acquire(&request, until, limits, &is_stopping).await?)
    }

    pub(crate) async fn renew(&self, name: &Name, token: u64, secret: &str) -> Result<Answer, LeaseError> {
        check_secret(secret)?;
        Ok(self.fleet_store.queued().renew(&name.0, token, name.is_holder(secret)).await?)
    }

    /// Bars the renewals of any holder, and returns about how long its lease still lasts.
    pub(crate) async fn bar(&self, name: &Name, token: u64) -> Result<Result<Duration, CurrentHolder>, LeaseError> {
        Ok(self.fleet_store.delegated().bar(&name.0, token).await?)
    }

    /// Releases for any holder, which may still work.
    pub(crate) async fn end(&self, name: &Name, token: u64) -> Result<Answer, LeaseError> {
        Ok(self.fleet_store.queued().end(&name.0, token).await?)
    }

    pub(crate) async fn release(&self, name: &Name, token: u64, secret: &str) -> Result<Answer, LeaseError> {
        check_secret(secret)?;
        Ok(self.fleet_store.queued().release(&name.0, token, name.is_holder(secret)).await?)
    }
}
