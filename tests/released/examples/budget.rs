//! Charges a seat and its company until the day's budget is spent. Run it with `cargo run -p engine --example budget`.

use coordproto::tally::Ceilings;
use coordproto::window::{Windows, Zone};
use engine::slots::budgets::{Caps, FailsClosed, Round};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let coordination = engine::embedded().await?;
    let caps = Caps { org: Ceilings::parse([("day", 1_000)])?, ..Caps::default() };
    let zone = Zone::parse("zone", "Europe/Berlin")?;
    loop {
        let now = coordination.now();
        let windows = Windows::at(now, &zone)?;
        let charge = coordination.budgets().charge("alpha", 400, &windows, &caps, now).await;
        match charge.fails_closed()? {
            Round::GoesOn(counters) => println!("spent today: {}", counters.org.day.spent),
            Round::OutOfBudget(refused) => {
                println!("the budget is spent: {refused:?}");
                return Ok(());
            }
            // Unknown is an outage. The agent stops, and the budget does not count as spent.
            Round::Outage(error) => return Err(error.into()),
        }
    }
}
