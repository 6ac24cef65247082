//! The requests of one round: after a refusal it offers fewer tools, or shortens the prompt, until an answer comes.
//!
//! Uses [`super::client`] and [`super::refusals`]. Tests: `turn/tests/owners.rs` and `turn/tests/context.rs`.

mod keys;

use bytes::Bytes;
use coordproto::record::cooldown::FLOOR;
use nodeproto::chat::{Answer, Owner};
use nodeproto::record::delivery::Delivery;
use nodeproto::record::journal::Entry;
use nodeproto::wait::Reason;

use self::keys::{KeyFailure, ModelRequest, SHORT_WAIT_MAX};
use super::budget::TurnBudget;
use super::client::{NoAnswer, SeatProvider};
use super::prompt::Prompt;
use super::refusals::{MessageSuspicion, PATIENCE, may_be_tool_limit};
use super::toolbox::Toolbox;
use super::{AttemptCost, AttemptStop, TurnsInner};
use crate::seats::Seat;

/// What an attempt asks its provider.
pub(super) struct AttemptRequests<'a> {
    pub(super) shared: &'a TurnsInner,
    pub(super) seat: &'a Seat,
    pub(super) deliveries: &'a [Delivery],
    pub(super) epoch: u64,
    pub(super) budget: &'a TurnBudget<'a>,
    pub(super) provider: &'a SeatProvider,
    pub(super) prompt: Prompt<'a>,
    pub(super) spent: &'a mut AttemptCost,
}

impl AttemptRequests<'_> {
    /// The model's next answer. The caller charges it.
    pub(super) async fn answer(
        &mut self,
        entries: &[Entry],
        tools: &mut Toolbox,
        is_last: bool,
    ) -> Result<Answer, AttemptStop> {
        let TurnsInner { options, refusals, tool_limits, .. } = self.shared;
        let seat = self.seat.handle();
        let mut refusal_of_all_tools = None;
        let mut proved = None;
        loop {
            self.budget.has_room().await?;
            let request = self.fitting(entries, tools, is_last)?;
            let earlier = refusal_of_all_tools.take();
            let now = options.env.now();
            let needs_probe = self.suspicion(|it| it.needs_probe(now));
            let mut asked = ModelRequest { request, entries, tools, is_last, proved, needs_probe, is_probed: false };
            let (none, stop) = match Box::pin(self.ask(&mut asked)).await {
                Ok(answer) => {
                    refusals.clear(&self.message());
                    if let Some(refusal) = &earlier {
                        tool_limits.add(seat, self.epoch, refusal);
                        tools.warn_of_limit(seat);
                    }
                    self.spent.rounds += 1;
                    return Ok(answer);
                }
                Err(missed) => self.judge(missed, &asked)?,
            };
            let is_refused = matches!(stop, AttemptStop::Refused(_));
            proved = if is_refused && (asked.is_probed || none.may_pass()) { Some(none.status) } else { proved };
            if may_be_tool_limit(&none) && tools.shorten() {
                refusal_of_all_tools = Some(none);
                continue;
            }
            if !is_refused || none.tokens > 0 || !self.prompt.shorten(entries) {
                if !is_refused && !entries.is_empty() {
                    tracing::debug!(seat, why = none.why, "turn_waits_for_its_provider");
                }
                return Err(stop);
            }
            if earlier.is_some() {
                tools.restore();
            }
            tracing::warn!(seat, why = none.why, "conversation_shortened");
        }
    }

    /// A failure, and how the attempt stops unless a changed request helps.
    fn judge(&self, missed: KeyFailure, asked: &ModelRequest<'_>) -> Result<(NoAnswer, AttemptStop), AttemptStop> {
        let name = self.provider.name();
        let now = self.shared.options.env.now();
        let why = |none: &NoAnswer| format!("the provider {name}: {}", none.why);
        let aside = |reason, none: &NoAnswer| {
            AttemptStop::Aside(reason, why(none), none.wait.filter(|wait| *wait > SHORT_WAIT_MAX))
        };
        let (none, is_oversized) = match missed {
            KeyFailure::Stop(stop) => return Err(stop),
            KeyFailure::Limited(none) => return Err(aside(Reason::Outage, &none)),
            KeyFailure::Open(none) => {
                self.suspicion(std::mem::take);
                return Err(AttemptStop::Waits(reason(&none), why(&none)));
            }
            KeyFailure::Probe(none) => {
                self.suspicion(MessageSuspicion::excuse);
                return Ok((none.clone(), AttemptStop::Waits(reason(&none), why(&none))));
            }
            KeyFailure::Request(none, is_oversized) => (none, is_oversized),
        };
        // A limit of tokens passes within a minute.
        let least = if is_oversized { FLOOR } else { PATIENCE };
        let stop = if none.tokens > 0 && none.owner != Owner::Request {
            AttemptStop::Failed { error: why(&none), is_charged: true }
        } else if none.owner == Owner::Request
            || asked.proved == Some(none.status)
            || self.suspicion(|it| it.blames(&none, asked.is_probed, least, now))
        {
            self.suspicion(std::mem::take);
            AttemptStop::Refused(why(&none))
        } else if self.is_separable(asked) && (asked.is_probed || is_oversized || none.cools()) {
            // After a failure each delivery runs alone, so only the one at fault needs the patience.
            AttemptStop::Failed { error: why(&none), is_charged: false }
        } else if is_oversized && none.wait <= Some(SHORT_WAIT_MAX) && self.suspicion(|it| it.is_nearly_overdue(now)) {
            // The seat's back-off would double the time for which the later messages wait.
            AttemptStop::Aside(Reason::Outage, why(&none), Some(SHORT_WAIT_MAX))
        } else {
            aside(if self.suspicion(|it| it.fails_alone) { Reason::Outage } else { reason(&none) }, &none)
        };
        Ok((none, stop))
    }

    /// The next request, shortened until its reservation is below every ceiling.
    fn fitting(&mut self, entries: &[Entry], tools: &Toolbox, is_last: bool) -> Result<Bytes, AttemptStop> {
        let AttemptRequests { budget, provider, prompt, .. } = self;
        loop {
            let request = provider.request(&prompt.messages(entries, provider.name()), &tools.offered, is_last);
            let Some(no_room) = budget.never_fits(request.len())? else { return Ok(request) };
            // If the smallest request is too large as well, no message is at fault.
            if let Some(no_room) =
                budget.never_fits(provider.request(&prompt.probe(), &tools.offered, is_last).len())?
            {
                return Err(AttemptStop::Waits(Reason::Configuration, no_room.to_string()));
            }
            if !prompt.shorten(entries) {
                return Err(AttemptStop::Refused(no_room.to_string()));
            }
            tracing::warn!(seat = budget.seat, why = %no_room, "conversation_shortened");
        }
    }

    /// Whether the turn's deliveries could run one by one.
    fn is_separable(&self, asked: &ModelRequest<'_>) -> bool {
        self.deliveries.len() > 1 && asked.entries.is_empty()
    }

    fn message(&self) -> (String, String) {
        (self.seat.handle().to_owned(), self.deliveries.first().map(|first| first.id.clone()).unwrap_or_default())
    }

    fn suspicion<T>(&self, work: impl FnOnce(&mut MessageSuspicion) -> T) -> T {
        self.shared.refusals.with(self.message(), self.shared.options.env.now(), work)
    }
}

fn reason(none: &NoAnswer) -> Reason {
    match none.owner {
        Owner::Key if !none.is_rate_limit => Reason::Keys,
        Owner::Configuration | Owner::Request => Reason::Configuration,
        _ => Reason::Outage,
    }
}
