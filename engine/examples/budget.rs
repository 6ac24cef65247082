//! Spends a day's budget. Run it with `cargo run -p engine --example budget`.

#[tokio::main]
async fn main() -> Result<(), engine::Error> {
    let coordination = engine::embedded().await?;
    let budget = coordination.budget("models", "Europe/Berlin").per_day(1_000).await?;

    // Before a call, reserve the most that it can cost. Afterwards, settle what it did cost.
    match budget.reserve(800).await? {
        Ok(reserved) => reserved.settle(150).await?,
        Err(no_room) => println!("not now: {no_room}"),
    }

    // Or count after the call. An outage leaves through `?`, and never looks like a spent budget.
    loop {
        match budget.charge(400).await? {
            Ok(used) => println!("spent today: {}", used.day.spent),
            Err(refused) => break println!("{refused}"),
        }
    }
    Ok(())
}
