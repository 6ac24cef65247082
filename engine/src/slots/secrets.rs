//! The company's sealed credentials, by the name that `${NAME}` uses.
//!
//! The caller seals them. This layer has no key, and never prints a value or puts it in an error; see
//! [`secret`](coordproto::record::secret).
//!
//! The last write wins. The bucket has no age, because an expired credential would cause an outage. A listing fails if one
//! secret cannot be read, because the company must not start without it. Such a record can still be overwritten and deleted.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/secrets.rs`.

use coordproto::record::secret::SecretRecord;

use super::table::Table;

/// The secrets of a fleet.
pub type Secrets<S> = Table<S, SecretRecord>;
