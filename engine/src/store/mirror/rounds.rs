//! Brings a mirror up to date, until a round proves it.
//!
//! Uses [`coordproto::listing::Mirror`]. Tests: those of [`super`].

use coordproto::answer::{Cause, Unknown};
use coordproto::key::Filter;
use coordproto::listing::{Finding, Head, KEYS_MAX, Mirror, Origin, Round, StreamState, Tail};

use crate::env::Instant;
use crate::store::listing::{COPY_KEYS, COPY_SLOW, catch_up, paced, unknown};
use crate::store::{Barrier, Bucket, Listing};

/// How many heads one proof may use.
const ROUNDS: u32 = 8;

/// How many replies in a row may be stale. The waits add up to less than 60 ms, because a purged last record looks the same.
const STALE_MOST: u32 = 5;

/// A listing that a caller asked for.
pub(in crate::store) struct Request<'a, B> {
    pub(in crate::store) bucket: &'a B,
    pub(in crate::store) filter: &'a Filter,
    /// `None` for a listing by the leader.
    pub(in crate::store) barrier: Option<&'a Barrier>,
    /// Whether to read in small requests with pauses.
    pub(in crate::store) is_paced: bool,
    pub(in crate::store) by: Instant,
}

/// Why a mirror gave no listing.
pub(in crate::store) enum Failure {
    /// A later listing may prove this mirror.
    Unproved(Unknown),
    /// No later listing may use this mirror.
    Worthless(Unknown),
}

impl From<Unknown> for Failure {
    fn from(unknown: Unknown) -> Failure {
        Failure::Unproved(unknown)
    }
}

fn worthless(why: &'static str) -> Failure {
    Failure::Worthless(unknown(Cause::Garbage(why.into())))
}

impl<B: Bucket> Request<'_, B> {
    /// Proves the mirror, and returns its listing and the stream's state. `head` was requested after the mirror's last tail.
    pub(in crate::store) async fn answer(
        &self,
        mirror: &mut Mirror,
        origin: Option<&Origin>,
        head: Option<Head>,
    ) -> Result<(Listing, StreamState), Failure> {
        let mut stream = self.prove(mirror, origin, head).await?;
        if self.barrier.is_none() && mirror.has_marker(self.filter) {
            // A deposed leader may have confirmed an old marker. Like a listing by the index, ask two replicas and two leaders.
            mirror.take(&self.tail(mirror, None).await?.entries);
            stream = self.prove(mirror, origin, None).await?;
            let tail = self.tail(mirror, None).await?;
            mirror.take(&tail.entries);
            if tail.pending > 0 {
                stream = self.prove(mirror, origin, None).await?;
            }
        }
        if let Some(Barrier { key, revision, .. }) = self.barrier
            && mirror.revision(key) < *revision
        {
            return Err(unknown(Cause::Stale { answered: mirror.revision(key), known: *revision }).into());
        }
        let entries = mirror.live(self.filter);
        if entries.len() as u64 > KEYS_MAX {
            return Err(Failure::Worthless(unknown(Cause::TooMany { keys: entries.len() as u64, most: KEYS_MAX })));
        }
        let last_seq = self.barrier.map_or(stream.last_seq, |barrier| barrier.revision);
        Ok((Listing { entries, clock: stream.clock, last_seq }, stream))
    }

    async fn prove(
        &self,
        mirror: &mut Mirror,
        origin: Option<&Origin>,
        mut first: Option<Head>,
    ) -> Result<StreamState, Failure> {
        let bucket = self.bucket;
        let by = self.by;
        let mut stale = 0;
        let mut is_pruned = false;
        mirror.require(self.barrier.map_or(0, |barrier| barrier.revision));
        for _ in 0..ROUNDS {
            if self.barrier.is_some() && mirror.needs_barrier() {
                mirror.confirm(bucket.barrier(by).await?.revision);
                first = None;
            }
            let head = match first.take() {
                Some(head) => head,
                None => bucket.head(by).await?.ok_or_else(|| worthless("a bucket that has no mirror"))?,
            };
            if origin.is_some_and(|origin| *origin != head.origin) {
                return Err(worthless("another leader or connection"));
            }
            let mut round = match mirror.begin(&head) {
                Ok(round) => round,
                Err(cause) if stale + 1 == STALE_MOST => return Err(Failure::Worthless(unknown(cause))),
                Err(_) => {
                    stale += 1;
                    catch_up(bucket, stale).await;
                    continue;
                }
            };
            self.reach(mirror, &mut round, head.stream.last_seq).await?;
            match mirror.judge(&round) {
                Finding::Proved => return Ok(head.stream),
                Finding::Hole => {}
                Finding::Surplus if !is_pruned => {
                    mirror.prune(&bucket.index(&Filter::every(), by).await?);
                    is_pruned = true;
                }
                _ => return Err(worthless("a mirror with other records than the leader")),
            }
        }
        Err(unknown(Cause::Garbage("records that change faster than a mirror".into())).into())
    }

    /// Reads records until the mirror is at the leader's last sequence.
    async fn reach(&self, mirror: &mut Mirror, round: &mut Round, last_seq: u64) -> Result<(), Failure> {
        let env = self.bucket.env();
        let mut stale = 0;
        let pauses_until = env.now() + self.by.since(env.now()) / 2;
        while mirror.judge(round) == Finding::Behind {
            if stale == STALE_MOST {
                return Err(unknown(Cause::Stale { answered: mirror.cursor(), known: last_seq }).into());
            }
            catch_up(self.bucket, stale).await;
            let sent = env.now();
            let cursor = mirror.cursor();
            let tail = self.tail(mirror, Some(last_seq)).await?;
            mirror.apply(round, &tail.entries);
            stale = if tail.pending > 0 && mirror.cursor() > cursor { 0 } else { stale + 1 };
            if self.is_paced && tail.pending > 0 && env.now() < pauses_until {
                env.sleep(env.now().since(sent).min(COPY_SLOW)).await;
            }
        }
        Ok(())
    }

    async fn tail(&self, mirror: &Mirror, last: Option<u64>) -> Result<Tail, Failure> {
        let most = if self.is_paced { paced::KEYS } else { COPY_KEYS };
        let tail = match last {
            Some(last) => self.bucket.tail_through(mirror.cursor(), last, most, self.by).await?,
            None => self.bucket.tail(&Filter::every(), mirror.cursor(), most, self.by).await?,
        };
        if tail.others > 0 {
            return Err(worthless("a record of another writer's format"));
        }
        Ok(tail)
    }
}
