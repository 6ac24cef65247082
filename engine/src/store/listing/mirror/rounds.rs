//! Brings a mirror up to date, until a round proves it.
//!
//! A round asks the leader for its head, and reads the records up to the head's last sequence from any replica. A sequence that
//! is missing there was replaced or removed, and its replacement may lie beyond the head, so another round follows. A round
//! without such a hole proves the mirror if it has as many records as the leader.
//!
//! It does not read through the [page cursor](crate::store::listing::cursor), whose proof ends in a barrier. A listing by the
//! leader writes nothing, and must notice purges, which only an exact count shows.
//!
//! Uses the decisions of [`BucketMirror`]. Tests: those of [`super`].

use coordproto::answer::{Cause, Unknown};
use coordproto::key::KeyFilter;
use coordproto::listing::{
    BucketMirror, KEYS_MAX, MirrorProof, MirrorRound, StreamHead, StreamOrigin, StreamState, StreamTail,
};

use crate::store::listing::batches::BATCH_KEYS;
use crate::store::listing::paced::{PACED_BATCH_KEYS, pause_after};
use crate::store::listing::{ListRequest, unknown, wait_for_catch_up};
use crate::store::{Barrier, Bucket, Listing};

/// How many heads one proof may use.
const PROOF_ROUNDS_MAX: u32 = 8;

/// How many replies in a row may be stale. The waits add up to less than 60 ms, because waiting cannot help if the last record
/// was purged, and that looks like a stale replica.
const STALE_REPLIES_MAX: u32 = 5;

/// The listing of a proved mirror.
pub(in crate::store::listing) struct MirrorListing {
    pub(in crate::store::listing) listing: Listing,
    /// How many keys the filter selects, removal markers included.
    pub(in crate::store::listing) keys: u64,
    /// The leader's state that proved the mirror.
    pub(in crate::store::listing) stream: StreamState,
}

/// Why a mirror gave no listing.
pub(in crate::store::listing) enum MirrorFailure {
    /// A later listing may prove this mirror.
    Unproved(Unknown),
    /// No later listing may use this mirror.
    Unusable(Unknown),
}

impl MirrorFailure {
    pub(in crate::store::listing) fn into_unknown(self) -> Unknown {
        match self {
            MirrorFailure::Unproved(unknown) | MirrorFailure::Unusable(unknown) => unknown,
        }
    }
}

impl From<Unknown> for MirrorFailure {
    fn from(unknown: Unknown) -> MirrorFailure {
        MirrorFailure::Unproved(unknown)
    }
}

fn unusable(why: &'static str) -> MirrorFailure {
    MirrorFailure::Unusable(unknown(Cause::Garbage(why.into())))
}

/// Proves the mirror, and returns its listing.
///
/// With an `origin`, a head from another leader or connection ends the proof. A `head` saves the first round's request, and
/// must have been requested after the mirror's last records arrived.
pub(in crate::store::listing) async fn list<B: Bucket>(
    request: &ListRequest<'_, B>,
    mirror: &mut BucketMirror,
    origin: Option<&StreamOrigin>,
    head: Option<StreamHead>,
) -> Result<MirrorListing, MirrorFailure> {
    let ListRequest { filter, barrier, .. } = *request;
    let mut stream = prove(request, mirror, origin, head).await?;
    if barrier.is_none() && mirror.has_marker(filter) {
        // A deposed leader may have confirmed a removal marker that was overwritten since. So, like a listing by the index,
        // this one asks a replica and the leader twice.
        mirror.take(&read_tail(request, mirror, None).await?.entries);
        stream = prove(request, mirror, origin, None).await?;
        let tail = read_tail(request, mirror, None).await?;
        mirror.take(&tail.entries);
        if tail.pending > 0 {
            stream = prove(request, mirror, origin, None).await?;
        }
    }
    if let Some(Barrier { key, revision, .. }) = barrier
        && mirror.revision(key) < *revision
    {
        return Err(unknown(Cause::Stale { answered: mirror.revision(key), known: *revision }).into());
    }
    let entries = mirror.live(filter);
    if entries.len() as u64 > KEYS_MAX {
        return Err(MirrorFailure::Unusable(unknown(Cause::TooMany { keys: entries.len() as u64, most: KEYS_MAX })));
    }
    let last_seq = barrier.map_or(stream.last_seq, |barrier| barrier.revision);
    let listing = Listing { entries, clock: stream.clock, last_seq };
    Ok(MirrorListing { listing, keys: mirror.keys(filter), stream })
}

/// Runs rounds until one proves the mirror. Returns the leader's state in that round.
async fn prove<B: Bucket>(
    request: &ListRequest<'_, B>,
    mirror: &mut BucketMirror,
    origin: Option<&StreamOrigin>,
    mut first_head: Option<StreamHead>,
) -> Result<StreamState, MirrorFailure> {
    let ListRequest { bucket, barrier, by, .. } = *request;
    let mut stale_heads = 0;
    let mut is_pruned = false;
    mirror.require(barrier.map_or(0, |barrier| barrier.revision));
    for _ in 0..PROOF_ROUNDS_MAX {
        if barrier.is_some() && mirror.needs_barrier() {
            mirror.confirm(bucket.barrier(by).await?.revision);
            first_head = None;
        }
        let head = match first_head.take() {
            Some(head) => head,
            None => bucket.head(by).await?.ok_or_else(|| unusable("a bucket that has no mirror"))?,
        };
        if origin.is_some_and(|origin| *origin != head.origin) {
            return Err(unusable("another leader or connection"));
        }
        let mut round = match mirror.begin(&head) {
            Ok(round) => round,
            Err(cause) if stale_heads + 1 == STALE_REPLIES_MAX => return Err(MirrorFailure::Unusable(unknown(cause))),
            Err(_) => {
                stale_heads += 1;
                wait_for_catch_up(bucket, stale_heads).await;
                continue;
            }
        };
        read_up_to(request, mirror, &mut round, head.stream.last_seq).await?;
        match mirror.judge(&round) {
            MirrorProof::Proved => return Ok(head.stream),
            MirrorProof::Hole => {}
            // The leader has purged records, and only its index says which.
            MirrorProof::Surplus if !is_pruned => {
                mirror.prune(&bucket.index(&KeyFilter::every(), by).await?);
                is_pruned = true;
            }
            _ => return Err(unusable("a mirror with other records than the leader")),
        }
    }
    Err(unknown(Cause::Garbage("records that change faster than a mirror".into())).into())
}

/// Reads records until the mirror is at the leader's last sequence.
async fn read_up_to<B: Bucket>(
    request: &ListRequest<'_, B>,
    mirror: &mut BucketMirror,
    round: &mut MirrorRound,
    last_seq: u64,
) -> Result<(), MirrorFailure> {
    let env = request.bucket.env();
    let mut stale_replies = 0;
    let pauses_until = request.with_half_of_the_time().by;
    while mirror.judge(round) == MirrorProof::Behind {
        if stale_replies == STALE_REPLIES_MAX {
            return Err(unknown(Cause::Stale { answered: mirror.cursor(), known: last_seq }).into());
        }
        wait_for_catch_up(request.bucket, stale_replies).await;
        let sent = env.now();
        let cursor_before = mirror.cursor();
        let tail = read_tail(request, mirror, Some(last_seq)).await?;
        mirror.apply(round, &tail.entries);
        let has_more = tail.pending > 0;
        stale_replies = if has_more && mirror.cursor() > cursor_before { 0 } else { stale_replies + 1 };
        if request.is_paced && has_more && env.now() < pauses_until {
            pause_after(env, env.now().since(sent)).await;
        }
    }
    Ok(())
}

/// One batch of the records after the mirror's cursor. With the `last_seq` that is needed, the store may find a cheaper way.
async fn read_tail<B: Bucket>(
    request: &ListRequest<'_, B>,
    mirror: &BucketMirror,
    last_seq: Option<u64>,
) -> Result<StreamTail, MirrorFailure> {
    let ListRequest { bucket, by, .. } = *request;
    let max_records = if request.is_paced { PACED_BATCH_KEYS } else { BATCH_KEYS };
    let tail = match last_seq {
        Some(last_seq) => bucket.tail_through(mirror.cursor(), last_seq, max_records, by).await?,
        None => bucket.tail(&KeyFilter::every(), mirror.cursor(), max_records, by).await?,
    };
    if tail.others > 0 {
        return Err(unusable("a record of another writer's format"));
    }
    Ok(tail)
}
