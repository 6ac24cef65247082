//! How much the `inbox` bucket holds, and which limit refuses a sender. Tests: in this file.

use std::collections::BTreeMap;
use std::fmt;

use coordproto::listing::{KeyIndex, StreamState};
use serde::{Deserialize, Serialize};

use super::Hook;

/// The most records in the bucket. Dead letters, journals, unverified webhooks and each seat's own records count too.
pub const RECORDS_MAX: u64 = 200_000;

/// The most bytes of all those records, as the broker counts them on one replica.
const BYTES_MAX: u64 = 4096 << 20;

/// The most unverified webhooks of one integration, and of the fleet. A flood for one integration leaves room for the others.
const OF_INTEGRATION: Load = Load { count: 10_000, bytes: 64 << 20 };
const OF_FLEET: Load = Load { count: 30_000, bytes: 256 << 20 };

/// The most that one write adds to the bucket.
const WRITE_BYTES_MAX: u64 = 1 << 20;

/// What a webhook counts as when its id states no size: the largest body.
const UNSIZED_BYTES: u64 = 512 << 10;

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = InboxLimit)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// All records of the bucket.
    Records,
    /// Unverified webhooks.
    Webhooks,
    /// The bytes of unverified webhooks.
    WebhookBytes,
    /// The bytes of all records of the bucket.
    Bytes,
    /// A limit of a newer build.
    // Serde needs this variant last.
    #[serde(other)]
    Other,
}

/// A limit that is reached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[schema(as = InboxFull)]
pub struct Full {
    /// What it counts.
    pub limit: Limit,
    /// The integration that reached its own limit. Null for a limit of the fleet.
    pub integration: Option<String>,
    /// How much waits.
    pub waiting: u64,
    /// The limit.
    pub most: u64,
}

impl fmt::Display for Full {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Full { limit, integration, waiting, most } = self;
        let what = match limit {
            Limit::Records | Limit::Other => "records",
            Limit::Bytes => "bytes",
            Limit::Webhooks => "unverified webhooks",
            Limit::WebhookBytes => "bytes of unverified webhooks",
        };
        let of = integration.as_ref().map(|name| format!(" for the integration {name}")).unwrap_or_default();
        write!(f, "the inbox holds {waiting} {what}{of}, and its limit is {most}")
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Load {
    count: u64,
    bytes: u64,
}

impl Load {
    fn add(&mut self, bytes: u64) {
        self.count += 1;
        self.bytes += bytes;
    }

    /// The limit that this load may have reached after some more writes.
    fn full(self, most: Load, integration: Option<&str>, writes: u64) -> Option<Full> {
        let bytes = self.bytes.saturating_add(writes.saturating_mul(WRITE_BYTES_MAX));
        reached(Limit::Webhooks, integration, self.count.saturating_add(writes), most.count)
            .or_else(|| reached(Limit::WebhookBytes, integration, bytes, most.bytes))
    }
}

fn reached(limit: Limit, integration: Option<&str>, waiting: u64, most: u64) -> Option<Full> {
    (waiting >= most).then(|| Full { limit, integration: integration.map(str::to_owned), waiting, most })
}

/// What the bucket held at one revision.
#[derive(Clone, Debug)]
pub struct Backlog {
    last_seq: u64,
    records: u64,
    /// `None` if they were not measured.
    bytes: Option<u64>,
    hooks: Load,
    integrations: BTreeMap<String, Load>,
}

impl Backlog {
    /// The backlog as far as the stream's state shows it. It decides about messages only.
    pub fn of_stream(StreamState { last_seq, records, .. }: StreamState) -> Backlog {
        Backlog { last_seq, records, bytes: None, hooks: Load::default(), integrations: BTreeMap::new() }
    }

    /// The same with the size of all records. Without it, the limit in bytes does not apply.
    #[must_use]
    pub fn with_bytes(self, bytes: u64) -> Backlog {
        Backlog { bytes: Some(bytes), ..self }
    }

    /// Whether the bucket has enough records to reach the limit in bytes.
    pub fn may_exceed_bytes(&self) -> bool {
        self.records.saturating_mul(WRITE_BYTES_MAX) >= BYTES_MAX
    }

    /// The backlog from the index of all unverified webhooks.
    pub fn of_hooks(index: &KeyIndex) -> Backlog {
        let mut backlog = Backlog::of_stream(index.stream());
        for key in index.keys() {
            let mut segments = key.segments().skip(1);
            let (Some(integration), Some(id)) = (segments.next(), segments.next()) else { continue };
            let bytes = Hook::bytes_of(&id).unwrap_or(UNSIZED_BYTES);
            backlog.hooks.add(bytes);
            backlog.integrations.entry(integration).or_default().add(bytes);
        }
        backlog
    }

    /// The backlog with more unverified webhooks than an index can name.
    pub fn of_too_many(stream: StreamState, hooks: u64) -> Backlog {
        Backlog { hooks: Load { count: hooks, bytes: 0 }, ..Backlog::of_stream(stream) }
    }

    /// The limit that refuses a webhook of `integration`. `None` as the integration asks about a message.
    pub fn refuses(&self, integration: Option<&str>) -> Option<Full> {
        self.after(integration, 0).or_else(|| self.bytes_after(0))
    }

    /// Whether the sender still has room at a later revision, after any writes in between.
    pub fn has_room_at(&self, integration: Option<&str>, revision: u64) -> bool {
        self.has_room_but_for_bytes_at(integration, revision)
            && self.bytes_after(revision.saturating_sub(self.last_seq)).is_none()
    }

    /// As [`Backlog::has_room_at`], without the limit on the bytes of all records.
    pub fn has_room_but_for_bytes_at(&self, integration: Option<&str>, revision: u64) -> bool {
        self.after(integration, revision.saturating_sub(self.last_seq)).is_none()
    }

    fn bytes_after(&self, writes: u64) -> Option<Full> {
        reached(Limit::Bytes, None, self.bytes?.saturating_add(writes.saturating_mul(WRITE_BYTES_MAX)), BYTES_MAX)
    }

    fn after(&self, integration: Option<&str>, writes: u64) -> Option<Full> {
        reached(Limit::Records, None, self.records.saturating_add(writes), RECORDS_MAX).or_else(|| {
            let own = self.integrations.get(integration?).copied().unwrap_or_default();
            own.full(OF_INTEGRATION, integration, writes).or_else(|| self.hooks.full(OF_FLEET, None, writes))
        })
    }

    /// Every limit that is reached.
    pub fn full(&self) -> Vec<Full> {
        let fleet = [self.after(None, 0), self.bytes_after(0), self.hooks.full(OF_FLEET, None, 0)];
        let each = self.integrations.iter().map(|(name, load)| load.full(OF_INTEGRATION, Some(name), 0));
        fleet.into_iter().chain(each).flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use coordproto::record::keyed::KeyedRecord;

    use super::*;

    fn stream(records: u64) -> StreamState {
        StreamState { clock: jiff::Timestamp::UNIX_EPOCH, last_seq: 1_000_000, records }
    }

    /// The backlog of integrations, each with a number of webhooks whose ids have the same end.
    fn hooks(each: &[(&str, u64, &str)]) -> Backlog {
        let mut keys = Vec::new();
        for (name, count, end) in each {
            keys.extend((0..*count).map(|n| Hook::key_of((name, &format!("hook-{n}{end}"))).unwrap()));
        }
        let stream = stream(keys.len() as u64);
        Backlog::of_hooks(&KeyIndex::of_keys(keys, stream))
    }

    fn limit(backlog: &Backlog, integration: &str) -> Option<(Limit, bool)> {
        backlog.refuses(Some(integration)).map(|full| (full.limit, full.integration.is_some()))
    }

    #[test]
    fn records_at_the_limit_refuse_messages_and_webhooks() {
        let below = Backlog::of_stream(stream(RECORDS_MAX - 2));
        assert_eq!(below.full(), []);
        assert!(below.has_room_at(None, 1_000_001) && !below.has_room_at(None, 1_000_002));
        let full = Backlog::of_stream(stream(RECORDS_MAX));
        let why = full.refuses(None).unwrap().to_string();
        assert_eq!(why, "the inbox holds 200000 records, and its limit is 200000");
        assert_eq!(limit(&full, "shop"), Some((Limit::Records, false)));
    }

    #[test]
    fn bytes_at_the_limit_refuse_senders() {
        let below = Backlog::of_stream(stream(5000)).with_bytes(BYTES_MAX - WRITE_BYTES_MAX - 1);
        assert!(below.has_room_at(None, 1_000_001) && !below.has_room_at(None, 1_000_002));
        assert_eq!(below.clone().with_bytes(BYTES_MAX - 1).full(), []);
        let full = below.with_bytes(BYTES_MAX).refuses(None).unwrap();
        assert_eq!(full.to_string(), "the inbox holds 4294967296 bytes, and its limit is 4294967296");
        let read: [Limit; 2] = serde_json::from_str(r#"["bytes", "newer"]"#).unwrap();
        assert_eq!(read, [full.limit, Limit::Other]);
    }

    #[test]
    fn flood_of_one_integration_refuses_only_that_one() {
        let backlog = hooks(&[("many", 10_000, "-1k"), ("large", 128, "-512k"), ("near", 127, "-512k")]);
        assert_eq!(limit(&backlog, "many"), Some((Limit::Webhooks, true)));
        assert_eq!(limit(&backlog, "large"), Some((Limit::WebhookBytes, true)));
        assert_eq!((limit(&backlog, "near"), limit(&backlog, "new"), backlog.refuses(None)), (None, None, None));
        assert!(!backlog.has_room_at(Some("near"), 1_000_001) && backlog.has_room_at(Some("new"), 1_000_063));
        assert_eq!(backlog.full().len(), 2);
    }

    #[test]
    fn floods_of_many_integrations_refuse_all_webhooks_and_no_message() {
        let large = hooks(&["a", "b", "c", "d", "e"].map(|name| (name, 103, "")));
        let many = hooks(&["a", "b", "c", "d"].map(|name| (name, 7500, "-1k")));
        let countless = Backlog::of_too_many(stream(100_001), 100_001);
        for (backlog, want) in [(large, Limit::WebhookBytes), (many, Limit::Webhooks), (countless, Limit::Webhooks)] {
            assert_eq!((limit(&backlog, "new"), backlog.refuses(None)), (Some((want, false)), None));
        }
    }
}
