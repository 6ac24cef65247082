//! A turn. A delivery arrives, is claimed and passes the valve. The turn then reads its thread, the ledger and the budget at the
//! same time, charges every round, and writes the ledger at the end. Side operations run in a fixed share of the turns.
//!
//! The turn's own due time determines when each round is due. A late answer therefore adds to the latency of the next round and
//! does not shift the schedule.

use std::time::Duration;

use coordproto::answer::Error;
use coordproto::record::follow::ChatThread;
use coordproto::record::rate::window_start;
use coordproto::record::sandbox_run::SandboxRun;
use coordproto::tally::Ceilings;
use coordproto::window::Period;
use engine::env::{Env, Instant};
use engine::slots::budgets::{Caps, ChargeDecision, ChargeError, ChargeOutcome, ScopeUsage};
use engine::slots::deliveries::{DeliveryAttempt, DeliveryClaim};
use engine::slots::follows::Following;
use engine::slots::ledger::WorkedTriggers;
use engine::slots::rate::Permit;
use engine::store::Store;
use futures_util::future::{join, join_all, join3};

use super::context::{Context, Node};
use super::lifecycle::Lifecycle;
use super::model::{Before, Verdict, Violation, holds, single_winner};
use super::schedule::{ROUND, ROUNDS, Share};
use super::side_operations;
use crate::measure::recorder::Outcome;

/// The length of a delivery's claim: five minutes, as for a webhook.
const CLAIM_TTL: Duration = Duration::from_secs(5 * 60);

/// Admitted notifications of a seat in one window.
pub(super) const LIMIT: u32 = 5;

const WINDOW: Duration = Duration::from_secs(1);

/// How long the count of a window certainly exists: the bucket keeps it for three windows after its last write.
pub(super) const REMEMBERED: Duration = Duration::from_secs(2);

const TOKENS: u64 = 1_000;

/// The ceiling of a capped seat: two rounds fit, a third does not.
const CEILING: u64 = 2_500;

pub(super) struct Turn<'a, S: Store> {
    ctx: &'a Context<S>,
    number: u64,
    due: Instant,
    handle: String,
    /// The node that runs the seat.
    own: &'a Node<S>,
    other: &'a Node<S>,
    capped: bool,
}

impl<'a, S: Store> Turn<'a, S> {
    /// The turn with this number. The seed determines its seat.
    pub(super) fn new(ctx: &'a Context<S>, number: u64, due: Instant) -> Turn<'a, S> {
        Turn::of_seat(ctx, Env::seeded(ctx.run.seed.wrapping_add(number)).below(ctx.seats as u64), number, due)
    }

    pub(super) fn of_seat(ctx: &'a Context<S>, seat: u64, number: u64, due: Instant) -> Turn<'a, S> {
        let capped = seat.is_multiple_of(Share::CAPPED);
        let handle = ctx.handle(usize::try_from(seat).unwrap_or(usize::MAX));
        Turn { ctx, number, due, handle, own: ctx.node(seat), other: ctx.node(seat + 1 + number), capped }
    }

    fn is_one_of(&self, share: u64) -> bool {
        self.number.is_multiple_of(share)
    }

    pub(super) async fn take(self) {
        let ctx = self.ctx;
        let again = self.is_one_of(Share::REDELIVERED);
        let Some((attempt, observed, is_claimed)) = self.delivered(again).await else { return };
        self.let_through().await;
        let thread = async {
            if self.is_one_of(Share::CHAT) {
                self.is_followed(false).await;
            }
        };
        join3(thread, self.worked(None), self.headroom()).await;
        if !self.rounds().await {
            return;
        }
        if self.is_one_of(Share::AUXILIARY) {
            self.post_charge().await;
        }
        let detail = format!("turn {}", self.number);
        let recorded = self.record(&detail).await;
        self.judge(holds(recorded != Ok(false), Violation::Record), "recorded");
        if again {
            // The delivery arrives again after the turn, at a node that must find it in the ledger.
            self.seen_again(is_claimed).await;
            if recorded == Ok(true) {
                self.worked(Some(&detail)).await;
                let second = self.record("once more").await;
                self.judge(holds(second != Ok(true), Violation::WinnersDoubled), "recorded again");
            }
        }
        if self.is_one_of(Share::CHAT) {
            self.talk().await;
        }
        if self.is_one_of(Share::UNHANDLED) {
            let release = self.own.deliveries().release(&attempt);
            let released = ctx.run.ask("claims/release", ctx.now(), |released| *released, release).await;
            // A claim without an answer may not be there.
            self.judge(holds(released != Ok(false) || observed == Outcome::Unknown, Violation::Record), "claim");
        }
    }

    fn judge(&self, verdict: Verdict, what: &str) {
        self.ctx.judge(verdict, format_args!("{what} of turn {} of {}", self.number, self.handle));
    }

    /// The name of the delivery, and its key in the ledger.
    fn key(&self) -> String {
        format!("d{}", self.number)
    }

    async fn claim(&self, node: &Node<S>, due: Instant) -> (DeliveryAttempt, Outcome) {
        let attempt = node.deliveries().attempt("webhook", &self.key()).expect("it has a name");
        let ctx = self.ctx;
        let is_first = |told: &DeliveryClaim| *told == DeliveryClaim::First;
        let claim = node.deliveries().claim(&attempt, CLAIM_TTL, ctx.wall());
        let observed = Outcome::of(&ctx.run.ask("claims/claim", due, is_first, claim).await, is_first);
        (attempt, observed)
    }

    /// The delivery arrives at one node, or at two at once. Returns the attempt that handles it, its outcome, and
    /// whether the delivery is certainly claimed; `None` for a duplicate.
    async fn delivered(&self, twice: bool) -> Option<(DeliveryAttempt, Outcome, bool)> {
        let nodes = if twice { &[self.own, self.other][..] } else { &[self.own][..] };
        let claimed = join_all(nodes.iter().map(|node| self.claim(node, self.due))).await;
        let observed: Vec<_> = claimed.iter().map(|(_, observed)| *observed).collect();
        self.judge(single_winner(&observed, false), "delivery");
        let is_claimed = observed.iter().any(|observed| observed.is_definite());
        // A node without an answer handles the delivery: the claim fails open.
        let attempt = claimed.into_iter().find(|(_, observed)| *observed != Outcome::Refused);
        attempt.map(|(attempt, observed)| (attempt, observed, is_claimed))
    }

    /// The delivery arrives at another node while it is claimed.
    async fn seen_again(&self, is_claimed: bool) {
        let (_, observed) = self.claim(self.other, self.ctx.now()).await;
        // Without an answer to the first claim, the second one may win.
        if is_claimed {
            self.judge(single_winner(&[observed], true), "second delivery");
        }
    }

    /// Sends one notification through the valve, or a burst beyond its limit.
    async fn let_through(&self) {
        let ctx = self.ctx;
        let valve = &self.ctx.models.valve;
        let takes = if self.is_one_of(Share::BURST) { LIMIT + 2 } else { 1 };
        let due = ctx.now();
        let all = (0..takes).map(async |take| {
            let node = if take.is_multiple_of(2) { self.own } else { self.other };
            let now = ctx.wall();
            let is_allowed = |permit: &Permit| *permit == Permit::Allowed;
            let window = (self.handle.clone(), window_start(now, WINDOW).unwrap_or(now));
            valve.lock().taking(&window, ctx.now());
            let allow = node.rate().allow(&self.handle, LIMIT, WINDOW, now);
            let told = ctx.run.ask("rate/allow", due, is_allowed, allow).await;
            valve.lock().told(&window, Outcome::of(&told, is_allowed), ctx.now());
        });
        join_all(all).await;
        self.judge(valve.lock().settled(LIMIT, REMEMBERED, ctx.now()), "notification");
    }

    /// Asks the ledger about the trigger. It must return the recorded words after the write, and nothing before it.
    async fn worked(&self, recorded: Option<&str>) {
        let ctx = self.ctx;
        let key = self.key();
        let node = if recorded.is_some() { self.other } else { self.own };
        let keys = [&*key];
        let asked = node.ledger().worked(&self.handle, &keys);
        let told =
            ctx.run.ask("ledger/worked", ctx.now(), |worked: &WorkedTriggers| worked.contains(&key), asked).await;
        if let Ok(worked) = told {
            let detail = worked.records().get(&key).map(|record| record.detail.as_str());
            self.judge(holds(detail == recorded, Violation::Record), "ledger");
        }
    }

    async fn record(&self, detail: &str) -> Result<bool, Error> {
        let ctx = self.ctx;
        let key = self.key();
        let record = self.own.ledger().record(&self.handle, &key, detail, ctx.wall());
        ctx.run.ask("ledger/record", ctx.now(), |first| *first, record).await
    }

    /// Reads the spending before the first charge.
    async fn headroom(&self) {
        let ctx = self.ctx;
        let before = ctx.models.spend.lock().sending(&self.handle, 0);
        let used = self.own.budgets().used(&self.handle, &ctx.windows);
        if let Ok(counters) = ctx.run.ask("budgets/used", ctx.now(), |_| true, used).await {
            self.told(before, 0, &counters);
        }
    }

    fn told(&self, before: Before, tokens: u64, counters: &ScopeUsage) {
        for period in Period::ALL {
            let spent = (counters.org[period].spent, counters.seat[period].spent);
            self.judge(self.ctx.models.spend.lock().told(before, &self.handle, tokens, spent), "budget");
        }
    }

    fn caps(&self) -> Caps {
        let seat = Ceilings::parse(self.capped.then_some(("day", CEILING))).expect("a period and a ceiling");
        Caps { org: Ceilings::default(), seat }
    }

    /// Runs every round, with the side operations. Returns whether the turn may end normally: `false` when the run ended first.
    async fn rounds(&self) -> bool {
        let ctx = self.ctx;
        let nodes = [self.own, self.other];
        let beside = async {
            if self.is_one_of(Share::COOLED) {
                side_operations::cool(ctx, self.own, self.number).await;
            }
            if self.is_one_of(Share::LOGGED) {
                // A write to the state log reads every published floor first.
                ctx.list("positions_floor/list", &self.own.positions().floors, ctx.now()).await;
            }
            if self.is_one_of(Share::ASKING) {
                side_operations::channel(ctx, self.number, nodes, ctx.now()).await;
            }
            if self.is_one_of(Share::RUN) {
                let ops = ["sandbox_runs/create", "sandbox_runs/get", "sandbox_runs/update", "sandbox_runs/delete"];
                let name = format!("run{}", self.number);
                let tables = nodes.map(|node| node.sandbox_runs());
                Lifecycle::<S, SandboxRun> { ctx, tables, ops, name, changes: (3, ROUND) }.run(ctx.now()).await;
            }
        };
        let charged = async {
            // Each round is charged when its reply arrives.
            for round in 1..=ROUNDS {
                let due = self.due + ROUND * round;
                if ctx.run.before(due).await {
                    return false;
                }
                match self.charge(due).await {
                    Some(true) => {}
                    Some(false) => {
                        self.refuse().await;
                        break;
                    }
                    // The seat stops, as in an outage.
                    None => break,
                }
            }
            true
        };
        join(charged, beside).await.0
    }

    /// Charges a round. Returns whether another round may follow; `None` when the answer is unknown.
    async fn charge(&self, due: Instant) -> Option<bool> {
        let ctx = self.ctx;
        let caps = self.caps();
        let charge = self.own.budgets().charge(&self.handle, TOKENS, &ctx.windows, &caps, ctx.wall());
        let is_admitted = |charge: &ChargeOutcome| charge.gate == ChargeDecision::Admitted;
        let charge =
            self.spend("budgets/charge", (due, TOKENS), is_admitted, charge, |charge| &charge.counters).await?;
        let has_room = !self.capped || charge.counters.seat[Period::Day].spent <= CEILING;
        self.judge(holds(is_admitted(&charge) == has_room, Violation::SpendOff), "gate");
        Some(is_admitted(&charge))
    }

    /// Records spending after the fact.
    pub(super) async fn post_charge(&self) {
        let ctx = self.ctx;
        let tokens = TOKENS / 10;
        let charge = self.own.budgets().post_charge(&self.handle, tokens, &ctx.windows);
        self.spend("budgets/post_charge", (ctx.now(), tokens), |_| true, charge, |counters| counters).await;
    }

    /// Makes a charge, and checks its counters against the model of the spending.
    async fn spend<T>(
        &self,
        op: &str,
        (due, tokens): (Instant, u64),
        yes: impl Fn(&T) -> bool,
        charge: impl Future<Output = Result<T, ChargeError>>,
        counters: impl Fn(&T) -> &ScopeUsage,
    ) -> Option<T> {
        let spend = &self.ctx.models.spend;
        let before = spend.lock().sending(&self.handle, tokens);
        let mut company_counted = false;
        let charge = async {
            charge.await.map_err(|error| match error {
                ChargeError::BadArgument(error) => Error::from(error),
                ChargeError::Unknown(unknown) => unknown.into(),
                ChargeError::SeatUncounted { unknown, .. } => {
                    company_counted = true;
                    unknown.into()
                }
            })
        };
        let told = self.ctx.run.ask(op, due, yes, charge).await;
        if let Ok(told) = &told {
            self.told(before, tokens, counters(told));
            spend.lock().counted(&self.handle, tokens);
        }
        if told.is_ok() || company_counted {
            spend.lock().company(tokens);
        }
        told.ok()
    }

    /// Records a call that was not made, because the charge before it was refused.
    async fn refuse(&self) {
        let ctx = self.ctx;
        let caps = self.caps();
        let refuse = self.own.budgets().refuse(&self.handle, &ctx.windows, &caps, ctx.wall());
        let told = ctx.run.ask("budgets/refuse", ctx.now(), Option::is_some, refuse).await;
        self.judge(holds(!matches!(told, Ok(None)), Violation::SpendOff), "full window");
    }

    fn thread<'t>(&'t self, thread: &'t str) -> ChatThread<'t> {
        ChatThread { backend: "slack", handle: &self.handle, channel: "c", thread }
    }

    async fn is_followed(&self, expected: bool) {
        let ctx = self.ctx;
        let name = format!("t{}", self.number);
        let thread = self.thread(&name);
        let asked = self.other.follows().following(&thread);
        let told = ctx.run.ask("follows/following", ctx.now(), |told| *told == Following::Yes, asked).await;
        if let Ok(told) = told {
            self.judge(holds((told == Following::Yes) == expected, Violation::Record), "thread");
        }
    }

    /// The seat answers in its thread and sometimes leaves it. If two nodes record the departure at the same time, one succeeds.
    async fn talk(&self) {
        let ctx = self.ctx;
        let name = format!("t{}", self.number);
        let thread = self.thread(&name);
        let follow = self.own.follows().follow(&thread);
        if ctx.run.ask("follows/follow", ctx.now(), |()| true, follow).await.is_err() {
            return;
        }
        self.is_followed(true).await;
        if self.is_one_of(Share::LEAVING) {
            let leave = [self.own, self.other].map(|node| node.follows().unfollow(&thread));
            let left = ctx.compete(("follows/unfollow", &name), ctx.now(), |removed| *removed, leave).await;
            if left.iter().all(Result::is_ok) {
                self.is_followed(false).await;
            }
        }
    }
}
