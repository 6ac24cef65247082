//! The last release of a lease that a process has heard of. A claim outside the line then needs one write.
//!
//! Without it, that claim would conflict, read the record, and write again. Like every notice it is only a guess, and a wrong
//! one costs that same conflict. Uses [`coordproto::waiters`]. Tests: `engine/tests/engine/waiters.rs`.

use coordproto::lease::KnownVersion;
use coordproto::waiters::Notice;
use tokio::sync::watch;

use crate::env::{Env, Instant};

#[derive(Default)]
pub(super) struct LastRelease(watch::Sender<Heard>);

#[derive(Clone, Copy, Default)]
enum Heard {
    #[default]
    Nothing,
    /// The release of this token is being written. Its version is not awaited after `due`, because it may have failed.
    UnderWay {
        token: u64,
        due: Instant,
    },
    Stored(KnownVersion),
}

impl LastRelease {
    /// A release that begins now is expected by `due`.
    pub(super) fn hear(&self, notice: &Notice, due: Instant) {
        let heard = match *notice {
            Notice::Releasing(token) => Heard::UnderWay { token, due },
            Notice::Released(_, Some(version)) => Heard::Stored(version),
            Notice::Released(_, None) | Notice::Offered(_) | Notice::Replaced(_) => Heard::Nothing,
            _ => return,
        };
        self.0.send_replace(heard);
    }

    /// The version of the last release, if its token is above `known`. It waits for one that is under way.
    pub(super) async fn take(&self, env: &Env, known: u64) -> Option<KnownVersion> {
        let mut changes = self.0.subscribe();
        let heard = *changes.borrow_and_update();
        if let Heard::UnderWay { token, due } = heard
            && token > known
        {
            let _late = env.within(due, changes.changed()).await;
        }
        match self.0.send_replace(Heard::Nothing) {
            Heard::Stored(version) if version.token > known => Some(version),
            _ => None,
        }
    }
}
