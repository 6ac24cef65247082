//! What was said in a seat's earlier turns, on any node. Uses the slot `histories`. Tests: in this file, and `turn/tests`.

pub(super) mod words;

use std::collections::HashMap;
use std::time::Duration;

use coordproto::answer::Error;
use crewlet_state::fleet_store::FleetStore;
use engine::env::{Env, Instant};
use engine::slots::table::{ChangeAnswer, Row};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::history::{Exchange, History, PastCall};
use parking_lot::Mutex;

use super::{AttemptStop, Reason, waits};
use crate::seats::Seat;

/// How many bytes of histories a node keeps. At the limit it forgets them all.
const CACHE_BYTES_MAX: usize = 16 << 20;

/// How long a kept history is used: far shorter than the age of its record.
const CACHE_AGE_MAX: Duration = Duration::from_secs(24 * 3600);

/// Reads the history of a seat. A seat without a turn has an empty one.
pub(super) async fn read(
    fleet_store: &FleetStore,
    seat: &Seat,
    conversation: Option<&ConversationKey>,
) -> Result<Row<History>, Error> {
    let row = fleet_store.histories().get((seat.handle(), conversation)).await?;
    Ok(row.unwrap_or_else(|| empty(seat, conversation)))
}

/// Reads the history, unless a later holder wrote it. If the lease still has this token, the fencing tokens went back instead.
async fn read_as_holder(
    fleet_store: &FleetStore,
    seat: &Seat,
    conversation: Option<&ConversationKey>,
) -> Result<Row<History>, AttemptStop> {
    let row = read(fleet_store, seat, conversation).await?;
    if row.record.token > seat.token() {
        let lease = fleet_store.holder(&format!("seat:{}", seat.handle())).await;
        let lease = lease.map_err(|error| waits(Reason::Store, error))?;
        if lease.is_none_or(|lease| lease.epoch != seat.token()) {
            return Err(AttemptStop::Fenced);
        }
    }
    Ok(row)
}

/// The shared histories that this node wrote last. A seat's holder is their only writer, so its next turn needs no read.
#[derive(Default)]
pub(super) struct HistoryCache(Mutex<CachedHistories>);

#[derive(Default)]
struct CachedHistories {
    by_seat: HashMap<String, CachedHistory>,
    bytes: usize,
}

struct CachedHistory {
    written_at: Instant,
    row: Row<History>,
}

impl HistoryCache {
    /// The history of a seat for a turn. Only [`HistoryCache::append`] keeps it again.
    pub(super) async fn take(
        &self,
        env: &Env,
        fleet_store: &FleetStore,
        seat: &Seat,
        conversation: Option<&ConversationKey>,
    ) -> Result<Row<History>, AttemptStop> {
        let cached = if conversation.is_none() { self.0.lock().remove(seat.handle()) } else { None };
        match cached {
            // With another token, the seat has been on another node since.
            Some(CachedHistory { written_at, row })
                if row.record.token == seat.token() && env.now().since(written_at) < CACHE_AGE_MAX =>
            {
                Ok(row)
            }
            Some(_) | None => read_as_holder(fleet_store, seat, conversation).await,
        }
    }

    /// Adds an exchange to the history that was taken. Returns false when a later holder of the seat has written meanwhile.
    pub(super) async fn append(
        &self,
        env: &Env,
        fleet_store: &FleetStore,
        seat: &Seat,
        mut read: Row<History>,
        (turn, exchange, calls): (Option<&str>, &Exchange, &[PastCall]),
    ) -> Result<bool, Error> {
        loop {
            let mut next = read.record;
            let has_changed = next.add(turn, exchange.clone(), calls);
            if !has_changed {
                return Ok(true);
            }
            next.token = seat.token();
            read = match fleet_store.histories().upsert(&next, read.revision).await? {
                // Any node may erase a conversation, so each of its turns reads it.
                ChangeAnswer::Applied(_) if next.conversation.is_some() => return Ok(true),
                ChangeAnswer::Applied(revision) => {
                    self.0.lock().keep(env.now(), Row { record: next, revision });
                    return Ok(true);
                }
                ChangeAnswer::Conflict(newer) if newer.record.token > seat.token() => return Ok(false),
                // The last write of an earlier holder, or this one after a lost reply.
                ChangeAnswer::Conflict(earlier) => earlier,
                ChangeAnswer::Absent => empty(seat, next.conversation.as_ref()),
            };
        }
    }
}

impl CachedHistories {
    fn remove(&mut self, seat: &str) -> Option<CachedHistory> {
        let cached = self.by_seat.remove(seat)?;
        self.bytes -= bytes(&cached.row.record);
        Some(cached)
    }

    fn keep(&mut self, now: Instant, row: Row<History>) {
        self.remove(&row.record.handle);
        if self.bytes >= CACHE_BYTES_MAX {
            *self = CachedHistories::default();
        }
        self.bytes += bytes(&row.record);
        self.by_seat.insert(row.record.handle.clone(), CachedHistory { written_at: now, row });
    }
}

fn bytes(record: &History) -> usize {
    size_of::<History>() + size_of_val(&record.exchanges[..]) + record.bytes()
}

fn empty(seat: &Seat, conversation: Option<&ConversationKey>) -> Row<History> {
    Row { record: History::new(seat.handle(), conversation), revision: 0 }
}

#[cfg(test)]
mod tests {
    use coordproto::record::token_base::TOKEN_LIMIT;
    use jiff::Timestamp;

    use super::super::tests::Fleet;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn append_after_a_newer_holder_is_refused() {
        let (fleet, histories) = (Fleet::new(), HistoryCache::default());
        let fleet_store = fleet.join("n1").await;
        let seat = |token| Seat::new("ada", token, []);
        let said =
            |asked: &str| Exchange { at: Timestamp::UNIX_EPOCH, asked: asked.to_owned(), replied: asked.to_owned() };
        let asked = async || {
            let row = read(&fleet_store, &seat(1), None).await.unwrap();
            row.record.exchanges.into_iter().map(|exchange| exchange.asked).collect::<Vec<_>>()
        };
        // Three holders have read the same empty history.
        let [first, second, third] = [(); 3].map(|()| empty(&seat(1), None));
        assert!(histories.append(&fleet.env, &fleet_store, &seat(1), first, (None, &said("one"), &[])).await.unwrap());
        assert!(histories.append(&fleet.env, &fleet_store, &seat(2), second, (None, &said("two"), &[])).await.unwrap());
        assert!(
            !histories.append(&fleet.env, &fleet_store, &seat(1), third, (None, &said("late"), &[])).await.unwrap()
        );
        assert_eq!(asked().await, ["one", "two"]);
        // The seat comes back after another node's turn.
        let elsewhere = read(&fleet_store, &seat(3), None).await.unwrap();
        assert!(
            HistoryCache::default()
                .append(&fleet.env, &fleet_store, &seat(3), elsewhere, (None, &said("three"), &[]))
                .await
                .unwrap()
        );
        assert_eq!(histories.take(&fleet.env, &fleet_store, &seat(4), None).await.unwrap().record.exchanges.len(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn history_with_a_higher_token_is_taken_only_by_the_holder_of_the_lease() {
        let (fleet, histories) = (Fleet::new(), HistoryCache::default());
        let fleet_store = fleet.join("n1").await;
        let seat = |token| Seat::new("ada", token, []);
        let said = Exchange { at: Timestamp::UNIX_EPOCH, asked: "a".into(), replied: "b".into() };
        let highest = seat(TOKEN_LIMIT - 1);
        assert!(
            histories
                .append(&fleet.env, &fleet_store, &highest, empty(&highest, None), (None, &said, &[]))
                .await
                .unwrap()
        );
        let take = async |token| histories.take(&fleet.env, &fleet_store, &seat(token), None).await;
        assert!(matches!(take(1).await, Err(AttemptStop::Fenced)));
        {
            let lease = fleet_store.wait_for("seat:ada", fleet_store.lease_ttl()).await.unwrap();
            assert!(matches!(take(lease.token() + 2).await, Err(AttemptStop::Fenced)));
            assert_eq!(take(lease.token()).await.unwrap().record.exchanges.len(), 1);
        };
    }

    #[tokio::test]
    async fn kept_histories_stay_near_their_limit() {
        let (mut cached, now) = (CachedHistories::default(), Env::seeded(1).now());
        for seat in 0..40 {
            let mut record = History::new(&seat.to_string(), None);
            record.exchanges.push(Exchange {
                at: Timestamp::UNIX_EPOCH,
                asked: "a".repeat(1 << 20),
                replied: String::new(),
            });
            cached.keep(now, Row { record, revision: 1 });
            assert!(cached.by_seat.len() <= 16 && cached.by_seat.contains_key(&seat.to_string()));
        }
    }
}
