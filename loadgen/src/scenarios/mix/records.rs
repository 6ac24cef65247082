//! The record families whose writes the mix tells apart. Each record stores a number in one of its fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use coordproto::answer::Error;
use coordproto::record::channel::Channel;
use coordproto::record::integration::Integration;
use coordproto::record::keyed::KeyedRecord;
use coordproto::record::mailbox::Mailbox;
use coordproto::record::position::{
    BackupCoverage, LogHold, LogMaintenance, MaintenanceAck, NodePosition, PublishAdmission, TrimFloor,
};
use coordproto::record::rebase::RebaseRecord;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::record::seat_pause::SeatPause;
use coordproto::record::secret::{SealedValue, SecretRecord};
use engine::slots::table::Row;
use engine::store::Store;
use jiff::Timestamp;

use super::context::{Change, Table};

/// The holder or author, in records that name one.
const BY: &str = "loadgen";

/// The only domain of a record that stores positions.
const DOMAIN: &str = "tracker";

pub(super) trait Numbered: KeyedRecord + Send + Sync + 'static {
    /// The name of the family in the model of memberships.
    const FAMILY: &'static str;

    /// The record of this name, with this number.
    fn with(name: &str, number: u64) -> Self;

    /// The name as [`Numbered::with`] takes it.
    fn short_name(&self) -> String;

    /// The stored number. A value without a number gives one that was never sent.
    fn number(&self) -> u64;

    /// The number and the revision of a row.
    fn stands(row: &Row<Self>) -> (u64, u64) {
        (row.record.number(), row.revision)
    }

    /// Removes the record at this revision.
    async fn remove<S: Store>(&self, table: &Table<S, Self>, over: u64) -> Result<Change<Self>, Error> {
        table.delete(self.name(), over).await
    }
}

/// For each record: its family, its value from a name and a number, and back.
macro_rules! numbered {
    ($($record:ident $family:literal: |$name:ident, $number:ident| $with:expr, |$own:ident| ($short:expr, $read:expr)
       $({ $($more:item)* })?;)*) => {
        $(impl Numbered for $record {
            const FAMILY: &'static str = $family;

            fn with($name: &str, $number: u64) -> Self {
                $with
            }

            fn short_name(&self) -> String {
                let $own = self;
                $short
            }

            fn number(&self) -> u64 {
                let $own = self;
                $read
            }

            $($($more)*)?
        })*
    };
}

numbered! {
    SandboxRun "sandbox_runs":
        |turn, number| SandboxRun { turn: turn.into(), content: bytes(number) },
        |run| (run.turn.clone(), of_bytes(&run.content));
    // An unknown field, as a newer build might add.
    Mailbox "mailboxes":
        |handle, number| {
            let newer = serde_json::Map::from_iter([("number".to_owned(), number.into())]);
            Mailbox { newer, ..Mailbox::new(handle) }
        },
        |mailbox| (mailbox.handle.clone(), mailbox.newer["number"].as_u64().unwrap_or(u64::MAX));
    SeatPause "pauses":
        |handle, number| {
            let handle = handle.into();
            let by = BY.into();
            let why = number.to_string();
            SeatPause { handle, by, why, at: instant(number), turn_stopped: false }
        },
        |pause| (pause.handle.clone(), of_bytes(pause.why.as_bytes()))
        {
            async fn remove<S: Store>(&self, table: &Table<S, Self>, over: u64) -> Result<Change<Self>, Error> {
                table.resume(&self.handle, over).await
            }
        };
    LogHold "positions_hold":
        |id, number| LogHold { id: id.into(), by: BY.into(), pins: pins(number), at: instant(number) },
        |hold| (hold.id.clone(), of_pins(&hold.pins));
    LogMaintenance "positions_maintenance":
        |log, number| {
            let operation = format!("resize-{log}");
            let at = instant(number);
            LogMaintenance { log: log.into(), operation, by: BY.into(), at, state: number.into() }
        },
        |operation| (operation.log.clone(), operation.state.as_u64().unwrap_or(u64::MAX));
    MaintenanceAck "positions_acks":
        |operation, number| MaintenanceAck { operation: operation.into(), node: BY.into(), at: instant(number) },
        |ack| (ack.operation.clone(), of_instant(ack.at));
    PublishAdmission "positions_admitted":
        |node, number| PublishAdmission { node: node.into(), incarnation: number.to_string(), at: instant(number) },
        |admission| (admission.node.clone(), of_instant(admission.at));
    BackupCoverage "positions_backup":
        |owner, number| {
            let backup = format!("backup{number}");
            let covers = pins(number);
            let at = instant(number);
            BackupCoverage { owner: owner.into(), backup, covers, at }
        },
        |backup| (backup.owner.clone(), of_pins(&backup.covers));
    TrimFloor "positions_floor":
        |domain, number| {
            let terms = pins(number);
            let at = instant(number);
            TrimFloor { domain: domain.into(), floor: number, trim_to: number, terms, blocked_by: None, at }
        },
        |floor| (floor.domain.clone(), floor.floor);
    // The name has the node and the domain.
    NodePosition "positions_node":
        |name, number| {
            let (node, domain) = name.split_once(' ').unwrap_or((name, DOMAIN));
            NodePosition { node: node.into(), domain: domain.into(), applied: number, at: instant(number) }
        },
        |position| (format!("{} {}", position.node, position.domain), position.applied);
    RebaseRecord "rebases":
        |seed, number| RebaseRecord { seed: seed.into(), at: instant(number) },
        |record| (record.seed.clone(), of_instant(record.at));
    SecretRecord "secrets":
        |name, number| {
            let sealed = SealedValue::new(bytes(number)).expect("a number is not empty");
            SecretRecord { name: name.into(), sealed, by: BY.into(), at: instant(number) }
        },
        |secret| (secret.name.clone(), of_bytes(secret.sealed.bytes()))
        {
            // The answer to a put has no revision, so the number takes its place.
            fn stands(row: &Row<Self>) -> (u64, u64) {
                (row.record.number(), row.record.number())
            }
        };
    Integration "integrations":
        |surface, number| Integration { surface: surface.into(), content: bytes(number) },
        |integration| (integration.surface.clone(), of_bytes(&integration.content));
    // The number is that of the counted messages, and a new channel has none.
    Channel "channels":
        |id, opened| Channel::open(id, "asker", "asked", instant(opened)),
        |channel| (channel.id.clone(), channel.messages);
}

/// Encodes a number as an opaque value.
fn bytes(number: u64) -> Bytes {
    Bytes::from(number.to_string())
}

fn of_bytes(value: &[u8]) -> u64 {
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)
}

/// Encodes a number as the position of a record's only domain.
fn pins(number: u64) -> BTreeMap<String, u64> {
    BTreeMap::from([(DOMAIN.to_owned(), number)])
}

fn of_pins(pins: &BTreeMap<String, u64>) -> u64 {
    pins.get(DOMAIN).copied().unwrap_or(u64::MAX)
}

/// Encodes a number as a time in seconds.
pub(super) fn instant(number: u64) -> Timestamp {
    Timestamp::from_second(i64::try_from(number).unwrap_or(i64::MAX)).unwrap_or(Timestamp::MAX)
}

fn of_instant(at: Timestamp) -> u64 {
    u64::try_from(at.as_second()).unwrap_or(u64::MAX)
}
