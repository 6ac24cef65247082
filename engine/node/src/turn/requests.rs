//! The requests of one round: after a refusal it offers fewer tools, or shortens the prompt, until an answer comes.
//!
//! Uses [`super::client`] and [`super::refusals`]. Tests: `turn/tests/owners.rs` and `turn/tests/context.rs`.

use bytes::Bytes;
use coordproto::chat::{Answer, Owner};
use coordproto::record::conversation::ConversationKey;
use coordproto::record::delivery::Delivery;
use coordproto::record::journal::Entry;
use coordproto::wait::Reason;
use parking_lot::Mutex;

use super::budget::{Budget, Unanswered};
use super::client::{Inquiry, NoAnswer, Provider, Test, estimate};
use super::prompt::Prompt;
use super::refusals::may_be_tool_limit;
use super::toolbox::Toolbox;
use super::{Shared, Spent, Stop, is_held};
use crate::seats::Seat;

/// What an attempt asks its provider.
pub(super) struct Requests<'a> {
    pub(super) shared: &'a Shared,
    pub(super) seat: &'a Seat,
    pub(super) conversation: Option<&'a ConversationKey>,
    pub(super) deliveries: &'a [Delivery],
    pub(super) epoch: u64,
    pub(super) budget: &'a Budget<'a>,
    pub(super) provider: &'a Provider,
    pub(super) prompt: Prompt<'a>,
    pub(super) spent: &'a mut Spent,
}

impl Requests<'_> {
    /// The model's next answer. The caller charges it.
    pub(super) async fn answer(
        &mut self,
        entries: &[Entry],
        tools: &mut Toolbox,
        is_last: bool,
    ) -> Result<Answer, Stop> {
        let (Shared { options, refusals, tool_limits, .. }, seat) = (self.shared, self.seat.handle());
        let (mut refusal_of_all_tools, mut proved) = (None, None);
        loop {
            self.budget.has_room().await?;
            let request = self.fitting(entries, tools, is_last)?;
            Box::pin(self.budget.reserve(request.len())).await?;
            is_held(self.seat)?;
            let earlier = refusal_of_all_tools.take();
            let mut none = match self.ask(&request, entries, tools, is_last, proved).await {
                Ok(answer) => {
                    refusals.clear(seat);
                    if let Some(refusal) = &earlier {
                        tool_limits.add(seat, self.epoch, refusal);
                        tools.warn_of_limit(seat);
                    }
                    return Ok(answer);
                }
                Err(none) => none,
            };
            if may_be_tool_limit(&none) && tools.shorten() {
                refusal_of_all_tools = Some(none);
                continue;
            }
            if let Some(status) = refusals.add(seat, self.conversation, self.first(), none.test, options.env.now()) {
                (none.owner, proved) = (Owner::Request, Some(status));
            } else if matches!(none.test, Test::FailsAlone { .. }) && self.deliveries.len() > 1 && entries.is_empty() {
                // After a failure each delivery runs alone, so only the one at fault needs the patience.
                return Err(Stop::Failed { error: none.why, is_charged: false });
            }
            if none.owner != Owner::Request || none.tokens > 0 || !self.prompt.shorten(entries) {
                if none.owner != Owner::Request && !entries.is_empty() {
                    tracing::debug!(seat, why = none.why, "turn_waits_for_its_provider");
                }
                return Err(none.into());
            }
            if earlier.is_some() {
                tools.restore();
            }
            tracing::warn!(seat, why = none.why, "conversation_shortened");
        }
    }

    /// The next request, shortened until its reservation is below every ceiling.
    fn fitting(&mut self, entries: &[Entry], tools: &Toolbox, is_last: bool) -> Result<Bytes, Stop> {
        let Requests { budget, provider, prompt, .. } = self;
        loop {
            let request = provider.request(&prompt.messages(entries, provider.name()), &tools.offered, is_last);
            let Some(no_room) = budget.never_fits(request.len())? else { return Ok(request) };
            // If the smallest request is too large as well, no message is at fault.
            if let Some(no_room) =
                budget.never_fits(provider.request(&prompt.probe(), &tools.offered, is_last).len())?
            {
                return Err(Stop::Waits(Reason::Configuration, no_room.to_string()));
            }
            if !prompt.shorten(entries) {
                return Err(Stop::Refused(no_room.to_string()));
            }
            tracing::warn!(seat = budget.seat, why = %no_room, "conversation_shortened");
        }
    }

    fn first(&self) -> &str {
        self.deliveries.first().map_or("", |delivery| &delivery.id)
    }

    /// Sends one request with its tests. It charges the tests, and an answer that did not come.
    async fn ask(
        &mut self,
        request: &Bytes,
        entries: &[Entry],
        tools: &Toolbox,
        is_last: bool,
        proved: Option<u16>,
    ) -> Result<Answer, NoAnswer> {
        let is_due = self.shared.refusals.is_due(self.seat.handle(), self.first());
        let Requests { shared, budget, provider, prompt, spent, .. } = self;
        let (budget, reserved) = (&**budget, budget.terms(request.len()).map(|terms| terms.tokens));
        // The node may lose the seat while it waits.
        let mut unanswered = Unanswered { budget, tokens: reserved.unwrap_or_else(|| estimate(request.len())) };
        let tested = Mutex::new(0);
        let inquiry = Inquiry {
            short: &|| provider.request(&prompt.probe(), &tools.offered, is_last),
            has_remedy: &|failure| tools.can_shorten() || failure.is_too_long && prompt.can_shorten(entries),
            is_due,
            proved,
            charge: &|tokens| {
                *tested.lock() += tokens;
                Box::pin(async move {
                    // A refusal or an outage stops the next round.
                    let _charged = budget.charge(tokens).await;
                    matches!(budget.reserve(request.len()).await, Ok(()))
                })
            },
        };
        let mut answer = shared.providers.ask(provider, request, inquiry).await;
        if let (Err(NoAnswer { tokens: tokens @ 1.., .. }), Some(reserved)) = (&mut answer, reserved) {
            *tokens = reserved.max(*tokens);
        }
        unanswered.tokens = answer.as_ref().map_or_else(|none| none.tokens, |answer| answer.tokens);
        spent.tokens += unanswered.tokens + *tested.lock();
        match &answer {
            Ok(_) => (spent.rounds, unanswered.tokens) = (spent.rounds + 1, 0),
            Err(none) => spent.estimated += none.tokens,
        }
        answer
    }
}

impl From<NoAnswer> for Stop {
    fn from(NoAnswer { owner, why, tokens, .. }: NoAnswer) -> Stop {
        match owner {
            Owner::Request => Stop::Refused(why),
            _ if tokens > 0 => Stop::Failed { error: why, is_charged: true },
            Owner::Key => Stop::Waits(Reason::Keys, why),
            Owner::Configuration => Stop::Waits(Reason::Configuration, why),
            _ => Stop::Waits(Reason::Outage, why),
        }
    }
}
