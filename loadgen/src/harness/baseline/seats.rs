//! The writes of a seat's lease as raw requests: the floor for the engine's claims.
//!
//! The records and headers are the engine's, so the engine can list these seats. The client knows every revision
//! beforehand, and has no gate, flow control, rollback or recovery. It sends all queued requests in one socket write.
//!
//! Uses [`super::client`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::fmt::Write as _;
use std::time::Duration;

use coordproto::api::requests;
use coordproto::lease::PROTOCOL;
use engine::broker::Access;
use engine::env::Env;

use super::client::{BaselineError, RawClient};
use super::testbed::reachable;
use super::workers::stored;
use crate::harness::target::Unavailable;

/// Timeout for the replies of one call.
const PATIENCE: Duration = Duration::from_secs(30);

/// The keys of one batched read, as in the engine.
const KEYS_PER_READ: usize = 1000;

/// A seat as its last writer left it. The default, with a name, is a seat that was never claimed.
#[derive(Clone, Debug, Default)]
pub(crate) struct RawSeat {
    pub(crate) name: String,
    pub(crate) token: u64,
    claim: u64,
    record_revision: u64,
    counter_revision: u64,
}

impl RawSeat {
    pub(crate) fn fresh(name: &str) -> RawSeat {
        RawSeat { name: name.to_owned(), ..RawSeat::default() }
    }
}

/// One write of a seat.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Win,
    Bump,
    Renew,
    Release,
}

/// The connection of one node.
pub(crate) struct RawSeats {
    env: Env,
    client: RawClient,
    /// The prefix of the engine's buckets.
    prefix: String,
    owner: String,
    ttl_ms: u128,
    /// The number of the next call's first request. A late reply to an earlier call has a lower one.
    first_number: u32,
    /// When the current call began, by the wall clock.
    began_at: String,
    headers: String,
    value: String,
}

impl RawSeats {
    /// Connects the node with this number. The nodes take the brokers in turn.
    pub(crate) async fn connect(
        env: &Env,
        access: &Access,
        prefix: &str,
        node: usize,
        ttl: Duration,
    ) -> Result<RawSeats, Unavailable> {
        let (addresses, user) = reachable(access)?;
        let client = RawClient::connect(&addresses[node % addresses.len()], user.as_ref(), env.random()).await?;
        Ok(RawSeats {
            env: env.clone(),
            client,
            prefix: prefix.to_owned(),
            owner: format!("n{node}:0"),
            ttl_ms: ttl.as_millis(),
            first_number: 0,
            began_at: String::new(),
            headers: String::new(),
            value: String::new(),
        })
    }

    /// Sends the wins of all seats, and the bump of each as soon as its win is stored.
    pub(crate) async fn claim(&mut self, seats: &mut [RawSeat]) -> Result<(), BaselineError> {
        let first_claim = self.env.random();
        for (place, seat) in seats.iter_mut().enumerate() {
            seat.claim = first_claim.wrapping_add(place as u64);
            seat.token += 1;
        }
        self.write_in_time(seats, Step::Win).await
    }

    pub(crate) async fn renew(&mut self, seats: &mut [RawSeat]) -> Result<(), BaselineError> {
        self.write_in_time(seats, Step::Renew).await
    }

    pub(crate) async fn release(&mut self, seats: &mut [RawSeat]) -> Result<(), BaselineError> {
        self.write_in_time(seats, Step::Release).await
    }

    /// Reads the records of offered seats in batches, as a node must before it can claim them. It decodes none.
    pub(crate) async fn read(&mut self, names: &[String]) -> Result<(), BaselineError> {
        let env = self.env.clone();
        let reads = async {
            for names in names.chunks(KEYS_PER_READ) {
                let subject = |name| format!("$KV.{}_leases.seat.{name}", self.prefix);
                let mut body = Vec::new();
                requests::last_of_each(&mut body, &names.iter().map(subject).collect::<Vec<_>>());
                let number = self.take_numbers(1);
                self.client.send(number, format_args!("$JS.API.DIRECT.GET.KV_{}_leases", self.prefix), "", &body);
                // The message that ends a batch has no payload.
                while self.client.reply(number, |message| Ok(!message.payload.is_empty())).await? {}
            }
            Ok(())
        };
        env.within(env.now() + PATIENCE, reads).await.map_err(|_| BaselineError::Timeout(PATIENCE))?
    }

    fn take_numbers(&mut self, count: usize) -> u32 {
        let first = self.first_number;
        self.first_number = first.wrapping_add(count as u32);
        first
    }

    async fn write_in_time(&mut self, seats: &mut [RawSeat], first_step: Step) -> Result<(), BaselineError> {
        let env = self.env.clone();
        let written = env.within(env.now() + PATIENCE, self.write(seats, first_step)).await;
        written.map_err(|_| BaselineError::Timeout(PATIENCE))?
    }

    async fn write(&mut self, seats: &mut [RawSeat], first_step: Step) -> Result<(), BaselineError> {
        let first_number = self.take_numbers(seats.len());
        self.began_at = self.env.wall().to_string();
        let mut steps = vec![first_step; seats.len()];
        for (place, seat) in seats.iter().enumerate() {
            self.queue(first_number.wrapping_add(place as u32), seat, first_step);
        }
        let mut unfinished = seats.len();
        while unfinished > 0 {
            let message = self.client.next().await?;
            let Some(number) = message.number() else { continue };
            let place = number.wrapping_sub(first_number) as usize;
            let Some(seat) = seats.get_mut(place) else { continue };
            match (stored(&message)?, steps[place]) {
                // The broker can refuse a write that follows the acknowledgement of the last one at once.
                (None, step) => self.queue(number, seat, step),
                (Some(revision), Step::Win) => {
                    seat.record_revision = revision;
                    steps[place] = Step::Bump;
                    self.queue(number, seat, Step::Bump);
                }
                (Some(revision), Step::Bump) => {
                    seat.counter_revision = revision;
                    unfinished -= 1;
                }
                (Some(revision), Step::Renew | Step::Release) => {
                    seat.record_revision = revision;
                    unfinished -= 1;
                }
            }
        }
        Ok(())
    }

    fn queue(&mut self, number: u32, seat: &RawSeat, step: Step) {
        self.format(number, seat, step).expect("memory takes every write");
        let bucket = if step == Step::Bump { "epochs" } else { "leases" };
        let subject = format_args!("$KV.{}_{bucket}.seat.{}", self.prefix, seat.name);
        self.client.send(number, subject, &self.headers, self.value.as_bytes());
    }

    /// Fills `headers` and `value`.
    fn format(&mut self, number: u32, seat: &RawSeat, step: Step) -> std::fmt::Result {
        let RawSeats { headers, value, owner, ttl_ms, began_at, .. } = self;
        let RawSeat { name, token, claim, record_revision, counter_revision } = seat;
        headers.clear();
        value.clear();
        write!(value, r#"{{"resource":"seat:{name}","#)?;
        if step == Step::Bump {
            write!(headers, "Nats-Expected-Last-Subject-Sequence: {counter_revision}\r\n")?;
            write!(headers, "Attempt: {:x}.{number} 0\r\n", claim >> 24)?;
            let issued = format_args!(r#""claim":"{claim:016x}","epoch":{token},"revision":{record_revision}"#);
            return write!(value, r#""epoch":{token},"issued":{{{issued}}}}}"#);
        }
        write!(headers, "Nats-Expected-Last-Subject-Sequence: {record_revision}\r\n")?;
        if step != Step::Win {
            write!(value, r#""epoch":{token},"#)?;
        }
        write!(value, r#""ttl_ms":{ttl_ms},"protocol":{PROTOCOL},"#)?;
        if step == Step::Release {
            return write!(value, r#""counter":{counter_revision}}}"#);
        }
        write!(value, r#""owner":"{owner}","claim":"{claim:016x}","acquired_at":"{began_at}"}}"#)
    }
}
