//! The clients beside the messages: they repeat ids through other nodes, hold a lease, charge budgets, and read histories.
//!
//! [`super::receipts`] judges what they saw. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::time::Duration;

use crewlet::client::leases::Reply;
use engine::env::Instant;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use nodeproto::api::budgets::ChargeBudget;
use nodeproto::api::leases::{AcquireLease, HeldLease};

use super::receipts::{CHARGE_TOKENS, Charge, Tenure};
use super::trial::Trial;
use crate::harness::run::Run;
use crate::nodes::account::handle;
use crate::nodes::load::{Clock, secret};
use crate::nodes::node;

/// The pause of a client between two requests.
const PAUSE: Duration = Duration::from_secs(1);
/// How many of a seat's last messages are repeated when a leader fails, and for how many seats at once.
const REPEATED: usize = 4;
const SEATS_AT_ONCE: usize = 8;
/// How long after a fault has begun the repeats follow.
const REPEAT_AFTER: Duration = Duration::from_millis(50);
/// The TTL of the clients' lease. It is shorter than an election, so that the lease also expires.
const TTL_MS: u64 = 4000;
/// How long a node that lives may take to settle a charge, once the fleet is whole.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

impl Trial<'_> {
    /// Runs the clients until the load is over: for each node a holder and a charger, which begin their requests there.
    pub(super) async fn clients(&self, load: &Run) {
        let Self { chaos, cluster, .. } = self;
        let of_node = cluster.places().into_iter().map(async |place| {
            tokio::join!(
                self.every(PAUSE, async || self.hold(place).await),
                self.every(PAUSE, async || self.charge(place).await)
            )
        });
        // In this time a seat gets two messages, and its history keeps twenty.
        let histories = self
            .every(chaos.args.rate.offset(2 * self.api.seats as u64).max(PAUSE), async || self.read_histories().await);
        let repeats = self.every(PAUSE, async || self.repeat_any_message().await);
        let all = async {
            let busy = Box::pin(self.keep_busy());
            let program = Box::pin(self.run_program());
            tokio::join!(join_all(of_node), Box::pin(histories), Box::pin(repeats), busy, program)
        };
        tokio::select! {
            _ = Box::pin(all) => {}
            () = load.over() => {}
        }
    }

    /// Repeats a step for ever, except while a restore has stopped the load.
    async fn every(&self, pause: Duration, step: impl AsyncFn()) {
        loop {
            self.chaos.run.env.sleep(pause).await;
            let _sending = self.sending.read().await;
            step().await;
        }
    }

    async fn repeat(&self, number: usize, place: usize) {
        let seat = handle(self.chaos.load.account.lock().deliveries[number].seat);
        let _is_a_repeat = node::send(self.api.node(place), &seat, number).await;
    }

    async fn repeat_any_message(&self) {
        let back = self.chaos.run.env.below(self.api.seats as u64) as usize;
        if let Some(&number) = self.last_accepted(back + 1, |_| true).last() {
            self.repeat(number, number + 1).await;
        }
    }

    /// Sends the last messages of each seat again, through the node in this place.
    pub(super) async fn repeat_last_messages(&self, place: usize) {
        self.chaos.run.env.sleep(REPEAT_AFTER).await;
        let of_seat = |seat| async move {
            let last = self.last_accepted(REPEATED, |other| other == seat);
            join_all(last.into_iter().map(|number| self.repeat(number, place))).await;
        };
        let env = &self.chaos.run.env;
        let all = stream::iter(0..self.api.seats).for_each_concurrent(SEATS_AT_ONCE, of_seat);
        // Later repeats would miss the election.
        let _late = env.within(env.now() + 5 * PAUSE, all).await;
    }

    fn last_accepted(&self, count: usize, of_seat: impl Fn(usize) -> bool) -> Vec<usize> {
        let account = self.chaos.load.account.lock();
        let accepted = account.deliveries.iter().enumerate().rev().filter(|(_, it)| it.accepted && of_seat(it.seat));
        accepted.take(count).map(|(number, _)| number).collect()
    }

    /// Takes the lease, renews it through the next node, and releases it or lets it expire.
    async fn hold(&self, place: usize) {
        let env = &self.chaos.run.env;
        let end = |held: &HeldLease, sent| sent + Duration::from_millis(held.waited_ms + held.valid_ms);
        let terms = AcquireLease { ttl_ms: Some(TTL_MS), holder: None, secret: Some(secret()), value: None };
        let sent = env.now();
        // Without a grant, the client holds nothing.
        let Ok(Reply::Yes(held)) = self.api.node(place).acquire("chaos", &terms, 0).await else { return };
        let token = held.token;
        let from = env.now();
        env.sleep(PAUSE).await;
        let until: Instant = match (env.now(), self.api.node(place + 1).renew(&held).await) {
            (sent, Ok(Reply::Yes(renewed))) => end(&renewed, sent),
            _ => end(&held, sent),
        };
        let releases = env.below(4) > 0;
        self.receipts.lock().tenures.push(Tenure {
            token,
            from,
            until: if releases { until.min(env.now()) } else { until },
        });
        if releases {
            let _expires = self.api.node(place + 2).release(&held).await;
        } else {
            env.sleep_until(until).await;
        }
    }

    /// Charges under a new id, and repeats that through the next node.
    async fn charge(&self, place: usize) {
        let number = {
            let charges = &mut self.receipts.lock().charges;
            let seat = self.chaos.run.env.below(self.api.seats as u64) as usize;
            charges.push(Charge { seat, ..Charge::default() });
            charges.len() - 1
        };
        self.send_charge(number, place).await;
        self.send_charge(number, place + 1).await;
    }

    async fn send_charge(&self, number: usize, place: usize) {
        let process = self.cluster.process(place % self.api.nodes.len());
        self.receipts.lock().charges[number].processes.insert(process);
        let seat = handle(self.receipts.lock().charges[number].seat);
        let tokens = CHARGE_TOKENS.try_into().expect("it is not zero");
        let charge = ChargeBudget { id: Some(format!("charge-{number}")), seat: Some(seat), tokens };
        if let Ok(_spent) = self.api.node(place).charge(&charge).await {
            self.receipts.lock().charges[number].is_confirmed = true;
        }
    }

    /// Repeats every charge without a result, until only those are left whose node has ended.
    pub(super) async fn settle_charges(&self) {
        let env = &self.chaos.run.env;
        let ended = Vec::from_iter(self.cluster.ends.lock().iter().map(|end| end.process.clone()));
        let by = env.now() + SETTLE_TIMEOUT;
        for charge in &mut self.receipts.lock().charges {
            charge.may_stay_open = ended.iter().any(|process| charge.processes.contains(process));
        }
        loop {
            let open = Vec::from_iter(self.receipts.lock().open().map(|(number, _)| number));
            stream::iter(open).for_each_concurrent(SEATS_AT_ONCE, |number| self.send_charge(number, number)).await;
            if env.now() >= by || self.receipts.lock().open().all(|(_, charge)| charge.may_stay_open) {
                return;
            }
            env.sleep(PAUSE).await;
        }
    }

    /// Notes the histories that the nodes show now. During a fault, some show none.
    async fn read_histories(&self) {
        let env = &self.chaos.run.env;
        let read = |seat| async move {
            let place = env.below(self.api.nodes.len() as u64) as usize;
            if let Ok(Ok(log)) = env.within(env.now() + 2 * PAUSE, self.api.log(place, seat)).await {
                self.receipts.lock().read(seat, &log.exchanges, Clock::of(&self.chaos.run));
            }
        };
        stream::iter(0..self.api.seats).for_each_concurrent(SEATS_AT_ONCE, read).await;
    }
}
