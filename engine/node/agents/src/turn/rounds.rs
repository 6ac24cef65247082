//! The rounds of a turn: a request to the provider, its charge, and the tools that the model asked for.
//!
//! The journal decides the next step, so a first attempt and a later one are the same loop. Uses [`super::journal`],
//! [`super::requests`] and [`super::toolbox`]. Tests: `turn/tests`.

use std::borrow::Cow;

use crewlet_state::applied::Applied;
use crewlet_state::mail::channels::{Asker, tool, work};
use crewlet_state::mail::notes;
use engine::slots::budgets::Caps;
use engine::slots::table::Row;
use futures_util::future::join;
use jiff::{SignedDuration, Timestamp};
use nodeproto::chat::Call;
use nodeproto::company::{Company, Role};
use nodeproto::record::conversation::ConversationKey;
use nodeproto::record::delivery::Delivery;
use nodeproto::record::history::{BYTES_MAX, Exchange, History, PastCall, without_middle};
use nodeproto::record::journal::{self, Entry, Next, Round};
use nodeproto::record::outcome::{CallResult, End, Outcome};
use nodeproto::wait::Reason;

use super::budget::{PossiblyBilled, READ_WITHIN, TurnBudget};
use super::client::SeatProvider;
use super::history::words;
use super::prompt::{Prompt, ask, instructions};
use super::requests::AttemptRequests;
use super::size::JournalSize;
use super::toolbox::{Called, Meta, Toolbox};
use super::{AttemptStop, TurnAttempt, TurnJournal, TurnsInner, is_held, waits};
use crate::seats::Seat;

/// How long a delivery waits for an MCP server that does not run.
const SERVER_WITHIN: SignedDuration = SignedDuration::from_secs(60);

/// Runs the agent of a seat until its turn ends. Everything comes from the one company in `applied`.
pub(super) async fn run(
    shared: &TurnsInner,
    applied: &Applied,
    attempt: TurnAttempt<'_, '_, '_>,
) -> Result<Outcome, AttemptStop> {
    let TurnAttempt { seat, conversation, deliveries, journal, spent, pace } = attempt;
    let env = &shared.options.env;
    let fleet_store = &shared.options.fleet_store;
    let company = &applied.company;
    let handle = seat.handle();
    let role = company.roles.get(handle).ok_or_else(|| waits(Reason::Seat, "the company has no such seat"))?;
    let provider = SeatProvider::resolve(applied, handle).map_err(|why| waits(Reason::Configuration, why))?;
    let caps = Caps { org: company.budget, seat: role.budget };
    let began = env.now();
    let mut past = shared.histories.take(env, fleet_store, seat, conversation).await?;
    let keeps_calls = keeps_calls(role, conversation);
    if !keeps_calls {
        past.record.calls.clear();
    }
    let work = work::of(fleet_store, handle, conversation, deliveries).await?;
    let mut tools = Toolbox::of(&shared.options.servers, applied, handle).await;
    let left_room = (pace.has_room_under(applied.epoch) && env.now().since(began) < READ_WITHIN).into();
    let budget = TurnBudget {
        env,
        fleet_store,
        company,
        seat: handle,
        caps,
        doubts: &shared.budget_doubts,
        headroom: &shared.headroom,
        left_room,
        reservation: None.into(),
    };
    if shared.tool_limits.has(handle, applied.epoch) {
        tools.shorten();
    }
    if !matches!(journal::next(journal.entries()), Next::End(..)) {
        has_servers(&tools, deliveries, journal.waits_since(Reason::Tools), env.wall())?;
    }
    let turn = History::turn_of(deliveries);
    let told = instructions(company, handle, role) + &tools.advice;
    let before = past.record.before(turn.as_deref());
    let prompt = Prompt::new(told, (before, &past.record.calls), deliveries, work.as_ref(), &company.time_zone);
    let mut requests = AttemptRequests {
        shared,
        seat,
        deliveries,
        epoch: applied.epoch,
        budget: &budget,
        provider: &provider,
        prompt,
        spent,
    };
    let mut size = JournalSize::default();
    let mut has_room = false;
    let ending = TurnEnding { shared, seat, past: &past, turn: turn.as_deref(), deliveries, company, keeps_calls };
    loop {
        is_held(seat)?;
        match journal::next(journal.entries()) {
            Next::Ask(round) => {
                let is_last = round >= role.max_rounds;
                let answer = requests.answer(journal.entries(), &mut tools, is_last).await?;
                // The node may lose the seat before the charge.
                let uncharged = PossiblyBilled { budget: &budget, tokens: answer.tokens };
                is_held(seat)?;
                let tokens = answer.tokens;
                let missing = tools.missing.iter().map(|missing| missing.server.clone());
                let mut round = Round::new(env.wall(), provider.name(), answer, is_last, missing.collect());
                round.prompt_shortened = requests.prompt.is_shortened;
                let has_calls = round.end.is_none();
                let charge = Box::pin(async {
                    uncharged.disarm();
                    budget.charge(tokens).await
                });
                let is_near_ceiling = budget.is_near_ceiling(tokens);
                if !has_calls && journal.turn().is_none() {
                    // Without a journal, only the outcome depends on the charge.
                    let end = async {
                        pace.until_burst().await;
                        round.at = env.wall();
                        journal.add(Entry::Round(round)).await?;
                        ending.remember(journal).await
                    };
                    let (outcome, _counts_anyway) =
                        Box::pin(join(end, pace.last_charge(is_near_ceiling, charge))).await;
                    return is_held(seat).and(outcome);
                }
                // The charge comes first, so that a round in the journal is never charged again.
                let charged = match has_calls {
                    true => charge.await,
                    false => join(pace.until_burst(), pace.last_charge(is_near_ceiling, charge)).await.1,
                };
                round.at = env.wall();
                if has_calls && journal.turn().is_none() {
                    pace.until_marked().await;
                    Box::pin(journal.open(deliveries)).await?;
                }
                journal.add(Entry::Round(round)).await?;
                // A last answer counts even if its charge failed: a repetition would only cost more.
                if has_calls {
                    charged?;
                    has_room = true;
                }
            }
            Next::Call(call) => {
                let call = call.clone();
                size.allows_call(journal.entries()).map_err(AttemptStop::Refused)?;
                if !has_room {
                    budget.has_room().await?;
                    has_room = true;
                }
                let entry = if call.name == tool::NAME {
                    let asker = Asker { env, fleet_store, company, seat: handle, deliveries, conversation };
                    Box::pin(ask_seat(seat, &asker, journal, &call)).await?
                } else {
                    shared.loops.note_call(handle, deliveries, &call.arguments, env.wall());
                    call_once(seat, conversation, &tools, journal, &call).await?
                };
                journal.add(entry).await?;
            }
            Next::End(..) => break,
        }
    }
    pace.until_step().await;
    ending.remember(journal).await
}

/// In the shared history, the results for one sender would reach the turns of all others.
pub(super) fn keeps_calls(role: &Role, conversation: Option<&ConversationKey>) -> bool {
    role.remember_calls != Some(false) && (conversation.is_some() || role.remember_shared_calls)
}

/// Holds the turn back for a server that does not run. An old delivery does not wait for a server that has long been away.
fn has_servers(
    tools: &Toolbox,
    deliveries: &[Delivery],
    waits_since: Option<Timestamp>,
    now: Timestamp,
) -> Result<(), AttemptStop> {
    let is_recent = |since: Timestamp| now.duration_since(since).abs() < SERVER_WITHIN;
    let is_new = deliveries.iter().all(|delivery| is_recent(delivery.at));
    let has_waited = |since: Timestamp| !(waits_since.is_none_or(is_recent) && (is_new || is_recent(since)));
    match tools.missing.iter().find(|missing| !has_waited(missing.since)) {
        Some(missing) => Err(waits(Reason::Tools, format!("the MCP server {}: {}", missing.server, missing.why))),
        None => Ok(()),
    }
}

/// Makes the journal's next call, unless an earlier attempt began it and its tool may not run twice.
async fn call_once(
    seat: &Seat,
    conversation: Option<&ConversationKey>,
    tools: &Toolbox,
    journal: &mut TurnJournal<'_>,
    call: &Call,
) -> Result<Entry, AttemptStop> {
    let turn = journal.turn().ok_or(AttemptStop::Overtaken)?;
    let position = journal.entries().len();
    let id = turn.call_id(position);
    let has_begun = turn.has_begun(position);
    let prepared = tools.prepare(&call.name, &call.arguments);
    // One delivery would become a dead letter instead. Of several, the sound ones need their reply.
    let is_barred = turn.deliveries.len() > 1 && turn.suspects(journal.entries(), call);
    let called = if has_begun && (is_barred || !matches!(&prepared, Ok(prepared) if prepared.is_repeatable)) {
        Called::Unknown("the turn was interrupted during the call".to_owned())
    } else if is_barred {
        Called::Error("This call was interrupted twice, and is not made again. Go on without it.".to_owned())
    } else {
        journal.begin_call().await?;
        is_held(seat)?;
        match prepared {
            Ok(prepared) => {
                tools.call(prepared, Meta { id: &id, seat: seat.handle(), token: seat.token(), conversation }).await
            }
            Err(text) => Called::Error(text),
        }
    };
    Ok(match called {
        Called::Ok(text) => Entry::Called { result: CallResult::Ok, text },
        // The repetition may have failed, and the first call may have worked.
        Called::Error(text) if has_begun => unknown(seat, &id, call, &format!("its repetition failed: {text}")),
        Called::Error(text) => Entry::Called { result: CallResult::Error, text },
        Called::Unknown(cause) => unknown(seat, &id, call, &cause),
    })
}

/// Makes the journal's next call, which is an ask. Its repetition has no second effect, so its result is never unknown.
async fn ask_seat(
    seat: &Seat,
    asker: &Asker<'_>,
    journal: &mut TurnJournal<'_>,
    call: &Call,
) -> Result<Entry, AttemptStop> {
    let turn = journal.turn().ok_or(AttemptStop::Overtaken)?;
    let id = turn.ask_id(journal.entries().len());
    let turn = turn.id.clone();
    journal.begin_call().await?;
    is_held(seat)?;
    Ok(match asker.ask(&turn, &id, &call.arguments).await? {
        Ok(text) => Entry::Called { result: CallResult::Ok, text },
        Err(text) => Entry::Called { result: CallResult::Error, text },
    })
}

fn unknown(seat: &Seat, id: &str, call: &Call, cause: &str) -> Entry {
    tracing::warn!(seat = seat.handle(), call = id, tool = call.name, "tool_call_unknown");
    let text = format!("The outcome of this call is unknown. It may have had its effect. Cause: {cause}");
    Entry::Called { result: CallResult::Unknown, text }
}

/// What the history keeps beside the reply: the deliveries, and the asks that the turn made.
pub(super) fn heard(deliveries: &[Delivery], company: &Company, entries: &[Entry]) -> String {
    let asked = ask(deliveries, &company.time_zone, |delivery| {
        let text = words::of(company, delivery).map_or_else(|| without_middle(&delivery.text, BYTES_MAX), Cow::Owned);
        notes::of_sender(delivery, text)
    });
    asked + &tool::remembered(entries)
}

/// The calls that a turn made, for its history.
pub(super) fn calls(entries: &[Entry]) -> Vec<PastCall> {
    let all = journal::rounds(entries).flat_map(|(at, round)| round.answer.calls.iter().zip(&entries[at + 1..]));
    let past = all.filter_map(|(call, entry)| match entry {
        Entry::Called { result, text } => Some(PastCall::new(&call.name, &call.arguments, *result, text)),
        _ => None,
    });
    past.collect()
}

/// What the end of a turn needs.
struct TurnEnding<'a> {
    shared: &'a TurnsInner,
    seat: &'a Seat,
    past: &'a Row<History>,
    turn: Option<&'a str>,
    deliveries: &'a [Delivery],
    company: &'a Company,
    keeps_calls: bool,
}

impl TurnEnding<'_> {
    /// Adds the turn to the seat's history, and returns its outcome. So the agent knows every turn that has ended.
    async fn remember(&self, journal: &TurnJournal<'_>) -> Result<Outcome, AttemptStop> {
        let TurnEnding {
            shared: TurnsInner { histories, options, .. },
            seat,
            past,
            turn,
            deliveries,
            company,
            keeps_calls,
        } = *self;
        let Next::End(end, at) = journal::next(journal.entries()) else { unreachable!("the last round has ended") };
        is_held(seat)?;
        let outcome = journal.outcome(end, at);
        // A filtered text would have every later request filtered.
        if outcome.end == End::Filtered {
            return Ok(outcome);
        }
        let asked = heard(deliveries, company, journal.entries());
        let replied = outcome.reply.clone().unwrap_or_default();
        let said = Exchange { at: outcome.at, asked, replied };
        let calls = if keeps_calls { calls(journal.entries()) } else { Vec::new() };
        let append = || histories.append(&options.env, &options.fleet_store, seat, past.clone(), (turn, &said, &calls));
        match journal.until_answered(append).await {
            Ok(true) => {}
            Ok(false) => return Err(AttemptStop::Fenced),
            // The broker takes no record of this size, so a repetition would fail too.
            Err(error) => tracing::warn!(seat = seat.handle(), %error, "seat_history_not_written"),
        }
        Ok(outcome)
    }
}
