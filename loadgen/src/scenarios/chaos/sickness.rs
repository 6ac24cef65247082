//! The faults of a member that stays alive: damaged files, a slow or hung disk, a slow link. The others must serve meanwhile.
//!
//! Uses [`testbed::disk`] and [`super::leaders`]. Tests: `loadgen/tests/scenarios/chaos.rs`.

use std::time::Duration;

use coordproto::slot::SLOTS;
use crewlet::api::leases::AcquireLease;
use crewlet::client::leases::Reply;
use futures_util::future::join;
use rustix::process::Signal;
use testbed::disk::{Damage, Files, SlowDisk};

use super::schedule::{Fault, GRACE, Kind};
use super::trial::{Failure, Trial};
use crate::nodes::load::secret;

/// What a slow disk adds to a sync, and a slow link to a round trip. An answer within this time has avoided both.
pub(super) const DELAY: Duration = Duration::from_millis(500);
/// More than half of this many acquires must be that fast.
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
        let (env, name, mut disk) = (&self.chaos.run.env, self.cluster.name(members[0]), None);
        if *kind == Kind::SlowLink {
            self.cluster.links.set_round_trip_of(&name, DELAY);
        } else {
            let broker =
                self.cluster.broker(members[0]).ok_or_else(|| Failure::Step(format!("{name} has no broker")))?;
            disk = Some(SlowDisk::attach(broker, if *kind == Kind::HungDisk { SlowDisk::HUNG } else { DELAY }).await?);
        }
        let probe = async {
            env.sleep(GRACE).await;
            let served = Box::pin(self.serves((members[0] + 1) % self.cluster.member_count())).await;
            let case = |why| format!("{} s after the {} of {name} began, {why}", GRACE.as_secs(), kind.name());
            self.receipts.lock().progress.push(served.map_err(case));
        };
        join(probe, env.sleep(*length)).await;
        self.cluster.links.set_round_trip_of(&name, Duration::ZERO);
        drop(disk);
        Ok(())
    }

    /// Succeeds if a sound member writes to every bucket and grants leases, without the sick one's delay.
    async fn serves(&self, place: usize) -> Result<(), String> {
        self.write_to_all(place).await.map_err(|error| error.to_string())?;
        let (node, mut granted) = (self.api.node(place).within(DELAY), 0);
        let terms = AcquireLease { ttl_ms: None, holder: None, secret: None, value: None };
        for _ in 0..ACQUIRES {
            granted += usize::from(matches!(node.acquire(&secret(), &terms, 0).await, Ok(Reply::Yes(_))));
        }
        if granted > ACQUIRES / 2 {
            Ok(())
        } else {
            Err(format!("{granted} of {ACQUIRES} acquires were granted in time"))
        }
    }
}
