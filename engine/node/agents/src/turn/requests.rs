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
use super::refusals::{MessageKey, MessageSuspicion, PATIENCE, may_be_tool_limit};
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
        // Set for the one request that follows a refusal with fewer tools.
        let mut refusal_of_all_tools = None;
        let mut proved_status = None;
        loop {
            self.budget.ensure_room().await?;
            let body = self.fitting_body(entries, tools, is_last)?;
            let tools_refusal = refusal_of_all_tools.take();
            let now = options.env.now();
            let needs_probe = self.with_suspicion(|suspicion| suspicion.needs_probe(now));
            let mut request =
                ModelRequest { body, entries, tools, is_last, proved_status, needs_probe, is_probed: false };
            let (failure, stop) = match Box::pin(self.ask(&mut request)).await {
                Ok(answer) => {
                    refusals.clear(&self.message());
                    if let Some(refusal) = &tools_refusal {
                        tool_limits.add(seat, self.epoch, refusal);
                        tools.warn_of_limit(seat);
                    }
                    self.spent.rounds += 1;
                    return Ok(answer);
                }
                Err(key_failure) => self.judge(key_failure, &request)?,
            };
            let is_refused = matches!(stop, AttemptStop::Refused(_));
            if is_refused && (request.is_probed || failure.may_pass()) {
                proved_status = Some(failure.status);
            }
            if may_be_tool_limit(&failure) && tools.shorten() {
                refusal_of_all_tools = Some(failure);
                continue;
            }
            // Only a refusal that cost nothing is worth another request with a shorter prompt.
            let is_shortened = is_refused && failure.tokens == 0 && self.prompt.shorten(entries);
            if !is_shortened {
                if !is_refused && !entries.is_empty() {
                    tracing::debug!(seat, why = failure.why, "turn_waits_for_its_provider");
                }
                return Err(stop);
            }
            if tools_refusal.is_some() {
                // Fewer tools did not help, so the shorter prompt gets all of them again.
                tools.restore();
            }
            tracing::warn!(seat, why = failure.why, "conversation_shortened");
        }
    }

    /// Returns the failure, and how the attempt stops unless a changed request helps. An error stops it in any case.
    fn judge(
        &self,
        key_failure: KeyFailure,
        request: &ModelRequest<'_>,
    ) -> Result<(NoAnswer, AttemptStop), AttemptStop> {
        let name = self.provider.name();
        let now = self.shared.options.env.now();
        let why = |failure: &NoAnswer| format!("the provider {name}: {}", failure.why);
        let aside = |reason, failure: &NoAnswer| {
            AttemptStop::Aside(reason, why(failure), failure.wait.filter(|wait| *wait > SHORT_WAIT_MAX))
        };
        let (failure, is_oversized) = match key_failure {
            KeyFailure::Stop(stop) => return Err(stop),
            KeyFailure::Limited(failure) => return Err(aside(Reason::Outage, &failure)),
            KeyFailure::Open(failure) => {
                self.with_suspicion(MessageSuspicion::reset);
                return Err(AttemptStop::Waits(reason(&failure), why(&failure)));
            }
            KeyFailure::Probe(failure) => {
                self.with_suspicion(MessageSuspicion::excuse);
                return Ok((failure.clone(), AttemptStop::Waits(reason(&failure), why(&failure))));
            }
            KeyFailure::Request { failure, is_oversized } => (failure, is_oversized),
        };
        // A limit of tokens passes within a minute.
        let patience_min = if is_oversized { FLOOR } else { PATIENCE };
        let stop = if failure.tokens > 0 && failure.owner != Owner::Request {
            AttemptStop::Failed { error: why(&failure), is_charged: true }
        } else if failure.owner == Owner::Request
            || request.proved_status == Some(failure.status)
            || self.with_suspicion(|suspicion| suspicion.blames(&failure, request.is_probed, patience_min, now))
        {
            self.with_suspicion(MessageSuspicion::reset);
            AttemptStop::Refused(why(&failure))
        } else if self.is_separable(request) && (request.is_probed || is_oversized || failure.cools()) {
            // After a failure each delivery runs alone, so only the one at fault needs the patience.
            AttemptStop::Failed { error: why(&failure), is_charged: false }
        } else if is_oversized
            && failure.wait <= Some(SHORT_WAIT_MAX)
            && self.with_suspicion(|suspicion| suspicion.is_nearly_overdue(now))
        {
            // The seat's back-off would double the time for which the later messages wait.
            AttemptStop::Aside(Reason::Outage, why(&failure), Some(SHORT_WAIT_MAX))
        } else {
            let fails_alone = self.with_suspicion(|suspicion| suspicion.fails_alone);
            aside(if fails_alone { Reason::Outage } else { reason(&failure) }, &failure)
        };
        Ok((failure, stop))
    }

    /// The next request, shortened until its reservation is below every ceiling.
    fn fitting_body(&mut self, entries: &[Entry], tools: &Toolbox, is_last: bool) -> Result<Bytes, AttemptStop> {
        let AttemptRequests { budget, provider, prompt, .. } = self;
        loop {
            let body = provider.request(&prompt.messages(entries, provider.name()), &tools.offered, is_last);
            let Some(no_room) = budget.never_fits(body.len())? else { return Ok(body) };
            // If the smallest request is too large as well, no message is at fault.
            let smallest_bytes = provider.request(&prompt.probe(), &tools.offered, is_last).len();
            if let Some(no_room) = budget.never_fits(smallest_bytes)? {
                return Err(AttemptStop::Waits(Reason::Configuration, no_room.to_string()));
            }
            if !prompt.shorten(entries) {
                return Err(AttemptStop::Refused(no_room.to_string()));
            }
            tracing::warn!(seat = budget.seat, why = %no_room, "conversation_shortened");
        }
    }

    /// Whether the turn's deliveries could run one by one.
    fn is_separable(&self, request: &ModelRequest<'_>) -> bool {
        self.deliveries.len() > 1 && request.entries.is_empty()
    }

    /// The turn's first delivery, to which failures are attributed.
    fn message(&self) -> MessageKey {
        let seat = self.seat.handle().to_owned();
        let id = self.deliveries.first().map(|first| first.id.clone()).unwrap_or_default();
        MessageKey { seat, id }
    }

    fn with_suspicion<T>(&self, work: impl FnOnce(&mut MessageSuspicion) -> T) -> T {
        self.shared.refusals.with(self.message(), self.shared.options.env.now(), work)
    }
}

fn reason(failure: &NoAnswer) -> Reason {
    match failure.owner {
        Owner::Key if !failure.is_rate_limit => Reason::Keys,
        Owner::Configuration | Owner::Request => Reason::Configuration,
        _ => Reason::Outage,
    }
}
