//! The rounds of a turn: a request to the provider, its charge, and the tools that the model asked for.
//!
//! The journal decides the next step, so a first attempt and a later one are the same loop. Uses [`super::journal`],
//! [`super::requests`] and [`super::toolbox`]. Tests: `turn/tests`.

use std::borrow::Cow;
use std::sync::atomic::AtomicBool;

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
use parking_lot::Mutex;

use super::budget::{PossiblyBilled, QUICK_READ_TIMEOUT, TurnBudget};
use super::client::SeatProvider;
use super::history::words;
use super::prompt::{Prompt, ask, instructions};
use super::requests::AttemptRequests;
use super::size::JournalSize;
use super::toolbox::{Called, Meta, Toolbox};
use super::{AttemptStop, TurnAttempt, TurnJournal, TurnsInner, ensure_held, waits};
use crate::seats::Seat;

/// How long a delivery waits for an MCP server that does not run.
const SERVER_WAIT_MAX: SignedDuration = SignedDuration::from_secs(60);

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
    let mut history = shared.histories.take(env, fleet_store, seat, conversation).await?;
    let keeps_calls = keeps_calls(role, conversation);
    if !keeps_calls {
        history.record.calls.clear();
    }
    let work = work::of(fleet_store, handle, conversation, deliveries).await?;
    let mut tools = Toolbox::of(&shared.options.servers, applied, handle).await;
    // The early read of the budgets counts only if the steps above were quick.
    let has_room_left =
        AtomicBool::new(pace.has_room_under(applied.epoch) && env.now().since(began) < QUICK_READ_TIMEOUT);
    let budget = TurnBudget {
        env,
        fleet_store,
        company,
        seat: handle,
        caps,
        unanswered: &shared.unanswered_charges,
        headroom: &shared.headroom,
        has_room_left,
        reservation: Mutex::new(None),
    };
    if shared.tool_limits.has(handle, applied.epoch) {
        tools.shorten();
    }
    // A turn whose last answer is in the journal needs no tool.
    if !matches!(journal::next(journal.entries()), Next::End(..)) {
        ensure_servers(&tools, deliveries, journal.waits_since(Reason::Tools), env.wall())?;
    }

    let turn = History::turn_of(deliveries);
    let system_text = instructions(company, handle, role) + &tools.advice;
    // An earlier attempt may have died after it added this turn to the history.
    let before = history.record.before(turn.as_deref());
    let prompt = Prompt::new(system_text, before, &history.record.calls, deliveries, work.as_ref(), &company.time_zone);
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
    // A tool runs only after this attempt has seen room in the budgets, because a further round must read its result.
    let mut has_seen_room = false;
    let ending =
        TurnEnding { shared, seat, history: &history, turn: turn.as_deref(), deliveries, company, keeps_calls };
    loop {
        ensure_held(seat)?;
        match journal::next(journal.entries()) {
            Next::Ask(round_number) => {
                let is_last = round_number >= role.max_rounds;
                let answer = requests.answer(journal.entries(), &mut tools, is_last).await?;
                // If the node loses the seat before the charge begins, the drop of this guard charges the tokens.
                let uncharged = PossiblyBilled { budget: &budget, tokens: answer.tokens };
                ensure_held(seat)?;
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
                    // A turn without tools stores no journal. So only the outcome must follow the charge, and the
                    // history is written beside it.
                    let write_history = async {
                        pace.until_burst().await;
                        round.at = env.wall();
                        journal.add(Entry::Round(round)).await?;
                        ending.add_to_history(journal).await
                    };
                    // The answer counts even if its charge failed: a repetition would only cost more.
                    let (outcome, _charged) =
                        Box::pin(join(write_history, pace.last_charge(is_near_ceiling, charge))).await;
                    ensure_held(seat)?;
                    return outcome;
                }
                // The charge comes first, so that a round in the journal is never charged again.
                let charged = if has_calls {
                    charge.await
                } else {
                    let ((), charged) = join(pace.until_burst(), pace.last_charge(is_near_ceiling, charge)).await;
                    charged
                };
                round.at = env.wall();
                if has_calls && journal.turn().is_none() {
                    // The first tool call follows. From here on, the next holder must be able to see this attempt.
                    pace.until_marked().await;
                    Box::pin(journal.open(deliveries)).await?;
                }
                journal.add(Entry::Round(round)).await?;
                // A failed charge stops only a turn that would go on. The answer is in the journal either way.
                if has_calls {
                    charged?;
                    has_seen_room = true;
                }
            }
            Next::Call(call) => {
                let call = call.clone();
                size.allows_call(journal.entries()).map_err(AttemptStop::Refused)?;
                if !has_seen_room {
                    budget.ensure_room().await?;
                    has_seen_room = true;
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
    ending.add_to_history(journal).await
}

/// Whether the history keeps tool calls. In the shared history, the results for one sender would reach the turns of all
/// others, so there the role must ask for it.
pub(super) fn keeps_calls(role: &Role, conversation: Option<&ConversationKey>) -> bool {
    role.remember_calls != Some(false) && (conversation.is_some() || role.remember_shared_calls)
}

/// Holds the turn back for a server that does not run. An old delivery does not wait for a server that has long been away.
fn ensure_servers(
    tools: &Toolbox,
    deliveries: &[Delivery],
    waits_since: Option<Timestamp>,
    now: Timestamp,
) -> Result<(), AttemptStop> {
    let is_recent = |since: Timestamp| now.duration_since(since).abs() < SERVER_WAIT_MAX;
    let is_new = deliveries.iter().all(|delivery| is_recent(delivery.at));
    let may_wait_longer = waits_since.is_none_or(is_recent);
    match tools.missing.iter().find(|missing| may_wait_longer && (is_new || is_recent(missing.since))) {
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
    // This call may have killed earlier holders. A turn with one delivery becomes a dead letter instead, but of several
    // deliveries the sound ones need their reply.
    let is_suspect = turn.deliveries.len() > 1 && turn.suspects(journal.entries(), call);
    let may_repeat = !is_suspect && matches!(&prepared, Ok(prepared) if prepared.is_repeatable);
    let called = if has_begun && !may_repeat {
        Called::Unknown("the turn was interrupted during the call".to_owned())
    } else if is_suspect {
        Called::Error("This call was interrupted twice, and is not made again. Go on without it.".to_owned())
    } else {
        // The head names the call before it leaves, so that no later attempt takes it for one that never ran.
        journal.begin_call().await?;
        ensure_held(seat)?;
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
        Called::Error(text) if has_begun => unknown_result(seat, &id, call, &format!("its repetition failed: {text}")),
        Called::Error(text) => Entry::Called { result: CallResult::Error, text },
        Called::Unknown(cause) => unknown_result(seat, &id, call, &cause),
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
    let turn_id = turn.id.clone();
    journal.begin_call().await?;
    ensure_held(seat)?;
    Ok(match asker.ask(&turn_id, &id, &call.arguments).await? {
        Ok(text) => Entry::Called { result: CallResult::Ok, text },
        Err(text) => Entry::Called { result: CallResult::Error, text },
    })
}

fn unknown_result(seat: &Seat, id: &str, call: &Call, cause: &str) -> Entry {
    tracing::warn!(seat = seat.handle(), call = id, tool = call.name, "tool_call_unknown");
    let text = format!("The outcome of this call is unknown. It may have had its effect. Cause: {cause}");
    Entry::Called { result: CallResult::Unknown, text }
}

/// What the history keeps beside the reply: the deliveries, and the asks that the turn made.
pub(super) fn asked_text(deliveries: &[Delivery], company: &Company, entries: &[Entry]) -> String {
    let asked = ask(deliveries, &company.time_zone, |delivery| {
        let text = words::of(company, delivery).map_or_else(|| without_middle(&delivery.text, BYTES_MAX), Cow::Owned);
        notes::of_sender(delivery, text)
    });
    asked + &tool::remembered(entries)
}

/// The calls that a turn made, for its history.
pub(super) fn past_calls(entries: &[Entry]) -> Vec<PastCall> {
    // The results of a round follow it, in the order of its calls.
    let calls_and_results =
        journal::rounds(entries).flat_map(|(at, round)| round.answer.calls.iter().zip(&entries[at + 1..]));
    let made = calls_and_results.filter_map(|(call, entry)| match entry {
        Entry::Called { result, text } => Some(PastCall::new(&call.name, &call.arguments, *result, text)),
        _ => None,
    });
    made.collect()
}

/// What the end of a turn needs.
struct TurnEnding<'a> {
    shared: &'a TurnsInner,
    seat: &'a Seat,
    history: &'a Row<History>,
    turn: Option<&'a str>,
    deliveries: &'a [Delivery],
    company: &'a Company,
    keeps_calls: bool,
}

impl TurnEnding<'_> {
    /// Adds the turn to the seat's history, and returns its outcome.
    ///
    /// The history is written before the outcome, so the agent knows every turn that has ended.
    async fn add_to_history(&self, journal: &TurnJournal<'_>) -> Result<Outcome, AttemptStop> {
        let TurnEnding { shared, seat, history, turn, deliveries, company, keeps_calls } = *self;
        let TurnsInner { histories, options, .. } = shared;
        let Next::End(end, at) = journal::next(journal.entries()) else { unreachable!("the last round has ended") };
        ensure_held(seat)?;
        let outcome = journal.outcome(end, at);
        // A filtered text would have every later request filtered.
        if outcome.end == End::Filtered {
            return Ok(outcome);
        }
        let asked = asked_text(deliveries, company, journal.entries());
        let replied = outcome.reply.clone().unwrap_or_default();
        let exchange = Exchange { at: outcome.at, asked, replied };
        let calls = if keeps_calls { past_calls(journal.entries()) } else { Vec::new() };
        let append =
            || histories.append(&options.env, &options.fleet_store, seat, history.clone(), (turn, &exchange, &calls));
        match journal.until_answered(append).await {
            Ok(true) => {}
            Ok(false) => return Err(AttemptStop::Fenced),
            // The broker takes no record of this size, so a repetition would fail too.
            Err(error) => tracing::warn!(seat = seat.handle(), %error, "seat_history_not_written"),
        }
        Ok(outcome)
    }
}
