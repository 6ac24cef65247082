//! Channels: which seat asked which, and whether the question is still open.
//!
//! A node reads a channel to decide whether its seat may answer. A channel opens once (`create`), counts messages, and closes
//! once. Closed channels never change. The bucket has no age, because an age would also delete open channels. A duty lists
//! [idle](Channels::idle) channels, closes them with `update`, and [purges](Channels::purge) closed ones. Only the broker's
//! clock decides how old a channel is.
//!
//! Uses [`table`](super::table). Tests: `tests/src/cases/channels.rs`.

use std::time::Duration;

use coordproto::answer::{Error, Unknown};
use coordproto::key::Key;
use coordproto::listing::KeyVersion;
use coordproto::record::channel::Channel;
use coordproto::record::keyed::KeyedRecord;
use coordproto::slot::CHANNELS;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use jiff::{SignedDuration, Timestamp};

use super::table::{Row, Table, TableEntry};
use crate::safe_default::SafeDefault;
use crate::store::listing::{large, unfinished};
use crate::store::modify::{FirstRequest, ModifyStep};
use crate::store::replace::purge_revision;
use crate::store::{Bucket, Listing, ReadConsistency, Store, operation};

/// The most purges at the same time. Each needs a quorum.
const PURGES_AT_ONCE: usize = 16;
const READS_AT_ONCE: usize = 64;

/// How long one call may read by sequence. The next call goes on from there.
const READ_BY_SEQUENCE_TIMEOUT: Duration = Duration::from_secs(300);

/// The channels of a fleet.
pub type Channels<S> = Table<S, Channel>;

/// A channel in a listing.
#[derive(Clone, Debug, PartialEq)]
pub struct AgedChannel {
    /// The channel. Close it with an `update` of its revision, which conflicts if the channel is in use again.
    pub row: Row<Channel>,
    /// Time since the last change (open, message or close), by the broker's clock.
    pub unchanged_for: Duration,
}

/// The result of a close.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "there may be no such channel"]
pub enum CloseAnswer {
    /// This call closed it.
    Closed(Channel),
    /// It was closed before, at the time in the record. Nothing was written.
    AlreadyClosed(Channel),
    /// There is no such channel.
    Absent,
}

/// What happens to a message for a channel.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "the message may not be allowed"]
pub enum MessageAnswer {
    /// Deliver it. The record counts it.
    Open(Channel),
    /// Reject it: the channel is closed, or does not exist. The sender may get this reason.
    Closed(Option<Channel>),
    /// Withhold it, as in an outage. Do not report the channel as closed.
    Outage(Unknown),
}

/// Only a readable record allows a message.
impl SafeDefault for MessageAnswer {
    fn safe_default(unknown: Unknown) -> MessageAnswer {
        tracing::warn!(%unknown, "channel_message_withheld");
        MessageAnswer::Outage(unknown)
    }
}

impl<S: Store> Channels<S> {
    /// How many records the bucket has, in one request: channels, other tables that share it, and removal markers.
    ///
    /// # Errors
    /// Unknown.
    pub async fn records(&self) -> Result<u64, Unknown> {
        operation::read(&self.slot, async {
            let bucket = self.slot.bucket().await?;
            let state = bucket.stream_state(bucket.deadline()).await;
            Ok(state.map_err(|unknown| unknown.during("count", CHANNELS.name))?.records)
        })
        .await
    }

    /// Closes a channel. `at` is the caller's clock. The time of the first close stays.
    ///
    /// # Errors
    /// An empty or too long id, before anything is sent. Unknown, also for a record that cannot be read.
    pub async fn close(&self, id: &str, at: Timestamp) -> Result<CloseAnswer, Error> {
        operation::write(&self.slot, async {
            self.modify("close", id, FirstRequest::Reading, |channel| {
                let Some(channel) = channel else { return ModifyStep::Keep(CloseAnswer::Absent) };
                match channel.closed(at) {
                    Some(closed) => ModifyStep::Put(closed.clone(), CloseAnswer::Closed(closed)),
                    None => ModifyStep::Keep(CloseAnswer::AlreadyClosed(channel)),
                }
            })
            .await
        })
        .no_if(|close| !matches!(close, CloseAnswer::Closed(_)))
        .await
    }

    /// Counts one message, if the channel is open.
    ///
    /// # Errors
    /// As [`Channels::close`]. A retry after an unknown may count twice.
    pub async fn count_message(&self, id: &str) -> Result<MessageAnswer, Error> {
        operation::write(&self.slot, async {
            self.modify("count_message", id, FirstRequest::Reading, |channel| {
                match channel.as_ref().and_then(Channel::counted) {
                    Some(counted) => ModifyStep::Put(counted.clone(), MessageAnswer::Open(counted)),
                    None => ModifyStep::Keep(MessageAnswer::Closed(channel)),
                }
            })
            .await
        })
        .no_if(|message| matches!(message, MessageAnswer::Closed(_)))
        .await
    }

    /// Every channel, open or closed, by id. A channel that changed during the listing may show its earlier state.
    ///
    /// # Errors
    /// Unknown, also when one record cannot be read; the error names it.
    /// Only a cut-off leader gives a shorter list, for up to 20 s.
    pub async fn aged(&self) -> Result<Vec<AgedChannel>, Unknown> {
        operation::list(&self.slot, async {
            let (entries, clock) = self.entries("list").await?;
            aged_by_id(entries, clock)
        })
        .await
    }

    /// The open channels that have not changed for `idle_for`, by id. From 2,000 records on, only the first call reads the closed ones.
    ///
    /// # Errors
    /// As [`Channels::aged`].
    pub async fn idle(&self, idle_for: Duration) -> Result<Vec<AgedChannel>, Unknown> {
        let listed = Box::pin(async {
            let bucket = self.slot.bucket().await?;
            let (entries, clock) = match self.open_entries().await {
                Ok(Some(open)) => open,
                Err(unknown) if large::is_large(bucket) => return Err(unknown),
                Ok(None) | Err(_) => self.entries_once().await?,
            };
            let mut channels = aged_by_id(entries, clock)?;
            channels.retain(|channel| channel.row.record.is_open() && channel.unchanged_for >= idle_for);
            Ok(channels)
        });
        operation::list(&self.slot, listed).await
    }

    /// The open channels of a bucket that is read by sequence, and the broker's clock. `None` if the caller must list all.
    async fn open_entries(&self) -> Result<Option<(Vec<TableEntry<Channel>>, Timestamp)>, Unknown> {
        let bucket = self.slot.bucket().await?;
        let filter = Channel::filter();
        if !large::has_pages(bucket) {
            return Ok(None);
        }
        let is_finished = |key: &Key, version: &KeyVersion| {
            // A removal marker, or a record of another table.
            let Some(entry) = Self::entry(bucket, key.clone(), version.clone()) else { return true };
            // An unreadable record stays in the listing, so that the caller reports it.
            entry.row.is_ok_and(|row| !row.record.is_open())
        };
        let by = bucket.env().now() + READ_BY_SEQUENCE_TIMEOUT;
        let listed = unfinished::list(bucket, &filter, &ReadConsistency::Leader, is_finished, by).await?;
        let Some(Listing { entries, clock, .. }) = listed else { return Ok(None) };
        // That listing does not notice purges, so each of its channels is read again.
        let reads = stream::iter(entries).map(async |(key, _): (Key, KeyVersion)| {
            Ok::<_, Unknown>(bucket.get(&key).await?.and_then(|version| Self::entry(bucket, key, version)))
        });
        let current: Vec<_> = reads.buffer_unordered(READS_AT_ONCE).try_collect().await?;
        Ok(Some((current.into_iter().flatten().collect(), clock)))
    }

    /// Deletes the channels that were closed at least `closed_for` ago by the broker's clock. Returns how many this call
    /// deleted. A channel that was opened again under the same id stays. From 16,384 records on, a stale replica may leave
    /// some for the next call.
    ///
    /// # Errors
    /// As [`Channels::aged`], before any deletion; younger records may stay unread. Also unknown when one deletion is, after all
    /// others. A retry does the rest.
    pub async fn purge(&self, closed_for: Duration) -> Result<u64, Unknown> {
        operation::list(&self.slot, async {
            let (entries, clock) = Box::pin(self.entries_older_than(closed_for)).await?;
            let min_age = SignedDuration::try_from(closed_for).unwrap_or(SignedDuration::MAX);
            let mut due = Vec::new();
            for entry in entries {
                let key = entry.key.clone();
                let age = age(&entry, clock);
                let row = entry.row()?;
                // A closed channel never changes, so its last write is its close.
                if !row.record.is_open() && age >= min_age {
                    due.push((key, row.revision));
                }
            }
            let bucket = self.slot.bucket().await?;
            let mut purges = stream::iter(due)
                .map(async |(key, revision): (Key, u64)| {
                    let purged = purge_revision(bucket, &key, revision).await;
                    purged.map_err(|unknown| unknown.during("purge", key.as_str()))
                })
                .buffer_unordered(PURGES_AT_ONCE);
            let mut purged = 0;
            let mut first_failure = None;
            while let Some(result) = purges.next().await {
                match result {
                    Ok(done) => purged += u64::from(done),
                    Err(unknown) => first_failure = first_failure.or(Some(unknown)),
                }
            }
            match first_failure {
                Some(unknown) => Err(unknown),
                None => Ok(purged),
            }
        })
        .await
    }
}

fn aged_by_id(entries: Vec<TableEntry<Channel>>, clock: Timestamp) -> Result<Vec<AgedChannel>, Unknown> {
    let channels = entries.into_iter().map(|entry| {
        let unchanged_for = age(&entry, clock).unsigned_abs();
        Ok(AgedChannel { row: entry.row()?, unchanged_for })
    });
    let mut channels = channels.collect::<Result<Vec<AgedChannel>, Unknown>>()?;
    channels.sort_unstable_by(|a, b| a.row.record.id.cmp(&b.row.record.id));
    Ok(channels)
}

/// Time since a record's last write, by the broker's clock.
fn age(entry: &TableEntry<Channel>, clock: Timestamp) -> SignedDuration {
    entry.written.duration_until(clock).max(SignedDuration::ZERO)
}
