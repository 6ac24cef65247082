//! The faults of a member that stays alive: damaged files, a slow or hung disk, a slow link, a starved host. The others must serve meanwhile.
//!
//! Uses [`testbed::disk`] and [`super::leaders`]. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::time::Duration;

use coordproto::slot::SLOTS;
use crewlet::client::leases::Reply;
use futures_util::future::join;
use nodeproto::api::leases::AcquireLease;
use rustix::process::Signal;
use testbed::disk::{Damage, Files, SlowDisk};
use testbed::node::REQUEST_TIMEOUT;
use testbed::starved::Starved;

use super::schedule::{Fault, GRACE, Kind};
use super::trial::{Failure, Trial};
use crate::nodes::load::secret;

/// What a slow disk adds to a sync, and a slow link to a round trip.
const DELAY: Duration = Duration::from_millis(500);
/// The median of this many acquires counts.
const ACQUIRES: usize = 9;

impl Trial<'_> {
    /// Makes the member lead all buckets, so that its sickness matters.
    pub(super) async fn lead_all(&self, place: usize) {
        Box::pin(self.make_leader(place, &SLOTS.map(|slot| slot.name))).await;
    }

    pub(super) async fn damage(&self, place: usize, (files, how): (Files, Damage)) -> Result<(), Failure> {
        // A stop writes the snapshots and indexes that an older store has.
        self.restart(place).await?;
        self.end(&[place], Signal::KILL).await?;
        self.cluster.damage(place, files, how)?;
        self.cluster.start(place);
        let other = (place + 1) % self.cluster.member_count();
        let is_current = async |_| self.api.may_stop(other, &self.cluster.name(other)).await;
        self.until("the return of a damaged member", is_current).await?;
        self.lead_all(place).await;
        Ok(())
    }

    pub(super) async fn slow_down(&self, Fault { kind, members, length, .. }: &Fault) -> Result<(), Failure> {
        let env = &self.chaos.run.env;
        let name = self.cluster.name(members[0]);
        let mut disk = None;
        let sound = (members[0] + 1) % self.cluster.member_count();
        // Through the sick member, an acquire pays the delay several times.
        let limit = DELAY + 3 * self.acquire_time(sound).await;
        let mut starved = None;
        if *kind == Kind::SlowLink {
            self.cluster.links.set_round_trip_of(&name, DELAY);
        } else if *kind == Kind::Starved {
            let host = self.cluster.host(members[0]).ok_or_else(|| Failure::Step(format!("{name} does not run")))?;
            starved = Some(Starved::begin(env, host));
        } else {
            let broker =
                self.cluster.broker(members[0]).ok_or_else(|| Failure::Step(format!("{name} has no broker")))?;
            disk = Some(SlowDisk::attach(broker, if *kind == Kind::HungDisk { SlowDisk::HUNG } else { DELAY }).await?);
        }
        let probe = async {
            env.sleep(GRACE).await;
            let served = Box::pin(self.serves(sound, limit)).await;
            let case = |why| format!("{} s after the {} of {name} began, {why}", GRACE.as_secs(), kind.name());
            self.receipts.lock().progress.push(served.map_err(case));
        };
        join(probe, env.sleep(*length)).await;
        self.cluster.links.set_round_trip_of(&name, Duration::ZERO);
        drop(disk);
        drop(starved);
        Ok(())
    }

    /// Succeeds if a sound member writes to every bucket and grants leases, without the sick one's delay.
    async fn serves(&self, place: usize, limit: Duration) -> Result<(), String> {
        self.write_to_all(place, limit).await.map_err(|error| error.to_string())?;
        let took = self.acquire_time(place).await;
        if took <= limit { Ok(()) } else { Err(format!("an acquire took {took:.1?}, and the limit was {limit:.1?}")) }
    }

    /// An acquire without a grant counts as a timeout.
    async fn acquire_time(&self, place: usize) -> Duration {
        let env = &self.chaos.run.env;
        let mut times = [REQUEST_TIMEOUT; ACQUIRES];
        let terms = AcquireLease { ttl_ms: None, holder: None, secret: None, value: None };
        for time in &mut times {
            let sent = env.now();
            if let Ok(Reply::Yes(_)) = self.api.node(place).acquire(&secret(), &terms, 0).await {
                *time = env.now().since(sent);
            }
        }
        times.sort_unstable();
        times[ACQUIRES / 2]
    }
}
