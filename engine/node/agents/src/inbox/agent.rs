//! What runs the turns of a seat, and the node's own agents.
//!
//! Uses [`crate::turn`] and [`crate::seats::brake`]. Tests: `turn/tests`.

use std::convert::Infallible;
use std::panic::AssertUnwindSafe;

use crewlet_state::observe::activity::Activity;
use crewlet_state::support::race::unless;
use futures_util::future::{FutureExt, pending};
use nodeproto::record::delivery::Delivery;
use nodeproto::record::outcome::Outcome;

use crate::seats::brake::Brakes;
use crate::turn::{AttemptStop, Echo, GivenUp, TurnAttempt, Turns};

/// What runs the turns of a seat.
#[expect(async_fn_in_trait, reason = "each caller knows the type of its agent, and so whether the futures are `Send`")]
pub trait Agent {
    /// One attempt at a turn.
    async fn attempt(&self, attempt: TurnAttempt<'_, '_, '_>) -> Result<Outcome, AttemptStop>;

    /// Whether a process has ended during the seat's work, and no turn has ended since.
    fn suspects(&self, _seat: &str) -> bool {
        false
    }

    /// Why a delivery gets no turn, if it only reports a post of its seat.
    fn echo(&self, _seat: &str, _delivery: &Delivery) -> Option<Echo> {
        None
    }

    /// Lets later turns know of the tool calls of a turn that was given up.
    async fn remember_given_up(&self, _turn: GivenUp<'_, '_>) -> Result<(), AttemptStop> {
        Ok(())
    }
}

/// The agents of a node: a turn runs under the crash brake, and counts as the node's activity.
#[derive(Clone)]
pub struct Agents {
    pub turns: Turns,
    pub brakes: Brakes,
    pub activity: Activity,
}

impl Agent for Agents {
    fn suspects(&self, seat: &str) -> bool {
        self.brakes.suspects(seat)
    }

    fn echo(&self, seat: &str, delivery: &Delivery) -> Option<Echo> {
        self.turns.echo(seat, delivery)
    }

    async fn remember_given_up(&self, turn: GivenUp<'_, '_>) -> Result<(), AttemptStop> {
        self.turns.remember_given_up(turn).await
    }

    async fn attempt(&self, attempt: TurnAttempt<'_, '_, '_>) -> Result<Outcome, AttemptStop> {
        let TurnAttempt { seat, pace, .. } = attempt;
        let _running = self.activity.turn();
        let mark = pace.mark();
        // The brake's record shows the next process that this seat was at work, if this one dies during the turn.
        let mark_for_brake = async {
            mark.is_due().await;
            let _working = self.brakes.begin(seat.handle()).await;
            drop(mark);
            pending::<Infallible>().await
        };
        let turn = async {
            if pace.is_urgent() || self.brakes.suspects(seat.handle()) {
                pace.until_marked().await;
            }
            AssertUnwindSafe(self.turns.attempt(attempt)).catch_unwind().await
        };
        let caught = unless(mark_for_brake, turn).await.expect("the mark never ends");
        let result = caught
            .unwrap_or_else(|_| Err(AttemptStop::Failed { error: "the turn panicked".to_owned(), is_charged: false }));
        if result.is_ok() {
            self.activity.complete();
        }
        // Only a turn that ran to its own end shows that the seat does not kill the process.
        if matches!(result, Ok(_) | Err(AttemptStop::Failed { .. } | AttemptStop::Refused(_))) {
            self.brakes.clear(seat.handle()).await;
        }
        result
    }
}
