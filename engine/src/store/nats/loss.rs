//! Finds out that a bucket's stream is gone, as after the return of a broker without its data.
//!
//! A write to such a bucket fails like one during an election, and a member that has just started can deny a stream that
//! exists. So a suspicious failure starts two descriptions in the background, and the loss counts only if both deny it.
//!
//! Uses [`Jetstream::info`](crate::jetstream::Jetstream::info). Tests: `engine/tests/engine/lost_store.rs`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use coordproto::answer::{Cause, Unknown};

use super::{NatsBucket, STREAM_NOT_FOUND};
use crate::store::Bucket;

/// The time between the two descriptions, and the least pause after an inquiry.
const DENIAL_INTERVAL: Duration = Duration::from_secs(1);

/// What a process knows about the existence of one bucket.
pub(super) struct LossWatch {
    is_lost: AtomicBool,
    is_inquiring: AtomicBool,
    /// How often the connection had been lost when an inquiry last found the stream.
    found_after_losses: AtomicU64,
}

impl LossWatch {
    pub(super) fn new(connection_losses: u64) -> LossWatch {
        LossWatch { is_lost: false.into(), is_inquiring: false.into(), found_after_losses: connection_losses.into() }
    }

    /// A reply has shown the stream. Another process may have created it again.
    pub(super) fn note_found(&self) {
        self.is_lost.store(false, Ordering::Relaxed);
    }
}

impl NatsBucket {
    /// Gives a failed request the cause [`Cause::BucketLost`], if the stream is known to be gone.
    #[cold]
    pub(super) fn name_loss(&self, unknown: Unknown) -> Unknown {
        let is_denied = unknown.cause == STREAM_NOT_FOUND;
        if !is_denied && unknown.cause != Cause::NoResponders {
            return unknown;
        }
        let is_lost = self.loss.is_lost.load(Ordering::Relaxed);
        let connection_losses = self.jetstream.losses();
        let has_reconnected = connection_losses != self.loss.found_after_losses.load(Ordering::Relaxed);
        let is_suspicious = is_denied || is_lost || has_reconnected;
        if is_suspicious && !self.loss.is_inquiring.swap(true, Ordering::AcqRel) {
            // The caller does not wait for it, because a description gets no reply during an election.
            self.env().detach(self.clone().inquire(connection_losses));
        }
        if is_lost { Unknown { cause: Cause::BucketLost((*self.name).into()), ..unknown } } else { unknown }
    }

    /// Asks for the stream until a reply does not deny it, or two replies have.
    async fn inquire(self, connection_losses: u64) {
        let mut denials = 0;
        while denials < 2 {
            let described = self.jetstream.info(&self.stream, None, self.jetstream.deadline()).await;
            match described {
                Ok(None) => denials += 1,
                Ok(Some(_)) => {
                    self.loss.note_found();
                    self.loss.found_after_losses.store(connection_losses, Ordering::Relaxed);
                }
                Err(_) => {}
            }
            if denials == 2 && !self.loss.is_lost.swap(true, Ordering::Relaxed) {
                tracing::error!(bucket = &*self.name, "bucket_lost");
            }
            self.env().sleep(DENIAL_INTERVAL).await;
            if !matches!(described, Ok(None)) {
                break;
            }
        }
        self.loss.is_inquiring.store(false, Ordering::Release);
    }
}
