//! Changes for how long the ledger keeps outcomes and ids.
//!
//! Uses the slots `ledger` and `inbox`. Tests: in this file, and `engine/node/tests/node/aged.rs`.

use std::time::Duration;

use coordproto::answer::{BadArgument, Error};
use coordproto::slot::{LEDGER, LEDGER_RETENTION, spoken};
use engine::store::nats::NatsBucket;

use super::FleetStore;
use crate::slots::inbox::Census;

impl FleetStore {
    /// Checks a retention for [`FleetStore::set_ledger_retention`]. Returns whether it is shorter than the one in force.
    ///
    /// # Errors
    /// A retention at which the fleet could run a schedule or a waiting delivery twice, or above seven days; or unknown.
    pub async fn check_ledger_retention(&self, retention: Duration) -> Result<bool, Error> {
        check(retention, Duration::ZERO)?;
        let ledger = self.ledger_on_nats(retention)?;
        ledger.replica_states().await?;
        let shortens = ledger.last_size().and_then(|size| size.age).is_none_or(|age| retention < age);
        if shortens {
            let mut census = Census::default();
            self.inbox().count_waiting(&mut census).await?;
            check(retention, self.inbox().longest_wait(&mut census, |_| false).await?.unwrap_or_default())?;
        }
        Ok(shortens)
    }

    /// Sets for how long the ledger keeps its records. Older ones are deleted at once, and their ids count as new again.
    ///
    /// # Errors
    /// As [`FleetStore::check_ledger_retention`]. After an unknown, call it again.
    pub async fn set_ledger_retention(&self, retention: Duration) -> Result<(), Error> {
        Box::pin(self.check_ledger_retention(retention)).await?;
        let changed = self.ledger_on_nats(retention)?.set_age(retention).await;
        Ok(changed.map_err(|unknown| unknown.during("set age", LEDGER.name))?)
    }

    fn ledger_on_nats(&self, retention: Duration) -> Result<&NatsBucket, BadArgument> {
        let in_memory = || BadArgument::new("retention", spoken(retention), "this node keeps its records in memory");
        Ok(self.nats().ok_or_else(in_memory)?.of(&LEDGER))
    }
}

fn check(retention: Duration, longest_wait: Duration) -> Result<(), BadArgument> {
    let (least, most) = LEDGER_RETENTION.into_inner();
    let rule = if retention < least {
        format!("at least {}, or a schedule that catches up could run twice", spoken(least))
    } else if retention > most {
        format!("at most {}", spoken(most))
    } else if longest_wait >= retention {
        // A holder that ends between a turn's outcome and the removal leaves the delivery in the inbox.
        let hours = longest_wait.as_secs() / 3600;
        format!(
            "a delivery has waited for {hours} h, and could run twice without its outcome. Resume its seat, or drop it"
        )
    } else {
        return Ok(());
    };
    Err(BadArgument::new("retention", spoken(retention), rule))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_must_outlast_a_catch_up_and_every_waiting_delivery() {
        let refusal = |(retention, wait): (u64, u64)| {
            let checked = check(Duration::from_secs(retention * 3600), Duration::from_secs(wait * 3600));
            checked.err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!([(25, 24), (168, 0)].map(refusal), ["", ""]);
        for (hours, words) in [((24, 0), "at least 25 h"), ((169, 0), "at most 7 days"), ((48, 48), "waited for 48 h")]
        {
            assert!(refusal(hours).contains(words), "{hours:?}");
        }
    }
}
