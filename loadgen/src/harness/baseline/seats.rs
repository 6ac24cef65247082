//! The writes of a seat's lease as raw requests: the floor for the engine's claims.
//!
//! The records and headers are the engine's, so the engine can list these seats. The client knows every revision
//! beforehand, and has no check of the base, flow control, rollback or recovery. It sends all queued requests in one socket write.
//!
//! Uses [`super::client`]. Tests: `loadgen/tests/scenarios/peers.rs`.

use std::fmt::Write as _;
use std::time::Duration;

use coordproto::record::lease::PROTOCOL;
use engine::broker::Access;
use engine::env::Env;

use super::client::{BaselineError, RawClient};
use super::testbed::reachable;
use super::workers::stored;
use crate::harness::target::Unavailable;

/// Timeout for the replies of one call.
const PATIENCE: Duration = Duration::from_secs(30);

/// A seat as its last writer left it. The default, with a name, is a seat that was never claimed.
#[derive(Clone, Debug, Default)]
pub(crate) struct RawSeat {
    pub(crate) name: String,
    pub(crate) token: u64,
    claim: u64,
    revision: u64,
}

impl RawSeat {
    pub(crate) fn fresh(name: &str) -> RawSeat {
        RawSeat { name: name.to_owned(), ..RawSeat::default() }
    }
}

/// One write of a seat.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Claim,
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
    /// What a claim adds to its revision for its token.
    base: u64,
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
        base: u64,
    ) -> Result<RawSeats, Unavailable> {
        let (addresses, user) = reachable(access)?;
        let client = RawClient::connect(&addresses[node % addresses.len()], user.as_ref(), env.random()).await?;
        Ok(RawSeats {
            env: env.clone(),
            client,
            prefix: prefix.to_owned(),
            owner: format!("n{node}:0"),
            ttl_ms: ttl.as_millis(),
            base,
            first_number: 0,
            began_at: String::new(),
            headers: String::new(),
            value: String::new(),
        })
    }

    pub(crate) async fn claim(&mut self, seats: &mut [RawSeat]) -> Result<(), BaselineError> {
        let first_claim = self.env.random();
        for (place, seat) in seats.iter_mut().enumerate() {
            seat.claim = first_claim.wrapping_add(place as u64);
        }
        self.write_in_time(seats, Step::Claim).await
    }

    pub(crate) async fn renew(&mut self, seats: &mut [RawSeat]) -> Result<(), BaselineError> {
        self.write_in_time(seats, Step::Renew).await
    }

    pub(crate) async fn release(&mut self, seats: &mut [RawSeat]) -> Result<(), BaselineError> {
        self.write_in_time(seats, Step::Release).await
    }

    fn take_numbers(&mut self, count: usize) -> u32 {
        let first = self.first_number;
        self.first_number = first.wrapping_add(count as u32);
        first
    }

    async fn write_in_time(&mut self, seats: &mut [RawSeat], step: Step) -> Result<(), BaselineError> {
        let env = self.env.clone();
        let written = env.within(env.now() + PATIENCE, self.write(seats, step)).await;
        written.map_err(|_| BaselineError::Timeout(PATIENCE))?
    }

    async fn write(&mut self, seats: &mut [RawSeat], step: Step) -> Result<(), BaselineError> {
        let first_number = self.take_numbers(seats.len());
        self.began_at = self.env.wall().to_string();
        for (place, seat) in seats.iter().enumerate() {
            self.queue(first_number.wrapping_add(place as u32), seat, step);
        }
        let mut unfinished = seats.len();
        while unfinished > 0 {
            let message = self.client.next().await?;
            let Some(number) = message.number() else { continue };
            let place = number.wrapping_sub(first_number) as usize;
            let Some(seat) = seats.get_mut(place) else { continue };
            // The broker can refuse a write that follows the acknowledgement of the last one at once.
            let Some(revision) = stored(&message)? else {
                self.queue(number, seat, step);
                continue;
            };
            seat.revision = revision;
            if step == Step::Claim {
                seat.token = self.base + revision;
            }
            unfinished -= 1;
        }
        Ok(())
    }

    fn queue(&mut self, number: u32, seat: &RawSeat, step: Step) {
        self.format(seat, step).expect("memory takes every write");
        let subject = format_args!("$KV.{}_leases.seat.{}", self.prefix, seat.name);
        self.client.send(number, subject, &self.headers, self.value.as_bytes());
    }

    /// Fills `headers` and `value`.
    fn format(&mut self, seat: &RawSeat, step: Step) -> std::fmt::Result {
        let RawSeats { headers, value, owner, ttl_ms, base, began_at, .. } = self;
        let RawSeat { name, token, claim, revision } = seat;
        headers.clear();
        value.clear();
        write!(headers, "Nats-Expected-Last-Subject-Sequence: {revision}\r\n")?;
        write!(value, r#"{{"resource":"seat:{name}","#)?;
        match step {
            Step::Claim => write!(value, r#""base":{base},"#)?,
            Step::Renew | Step::Release => write!(value, r#""epoch":{token},"#)?,
        }
        write!(value, r#""ttl_ms":{ttl_ms},"protocol":{PROTOCOL}"#)?;
        if step != Step::Release {
            write!(value, r#","owner":"{owner}","claim":"{claim:016x}","acquired_at":"{began_at}""#)?;
        }
        value.write_char('}')
    }
}
