//! `crewlet seats dead-letters`. It follows the node's pages, unless it is asked for one.
//!
//! Uses `client`. Tests: `engine/node/tests/node/limits/dead_letters.rs`.

use nodeproto::api::messages::DeadLetters;
use serde_json::Value;

use super::client::{Client, CommandResult};
use super::output::{Answer, Output, print, table, tell, time};
use crate::http::dead_letters::PAGE_MAX;

#[derive(clap::Args)]
pub(crate) struct LetterArgs {
    /// Lists one page of this length, at most 1000, and names the next page
    #[arg(long, value_parser = super::values::count::<u32, 1, { PAGE_MAX as u64 }>)]
    limit: Option<u32>,
    /// Begins after this dead letter
    #[arg(long, value_name = "SEAT/ID")]
    after: Option<String>,
}

/// Runs the command. It prints nothing unless it has every page that it was asked for.
pub(super) async fn run(client: &Client, output: Output, LetterArgs { limit, after }: LetterArgs) -> CommandResult<()> {
    let page = async |after: Option<String>| -> CommandResult<Answer<DeadLetters>> {
        let mut query = vec![("limit", limit.unwrap_or(PAGE_MAX).to_string())];
        query.extend(after.map(|after| ("after", after)));
        let mut page: Answer<DeadLetters> = client.get("/dead-letters", &query).await?;
        // The table shows no text, and each may have 1 MB.
        page.read.dead_letters.iter_mut().for_each(|letter| letter.delivery.text = String::new());
        Ok(if output == Output::Text { Answer::from(page.read) } else { page })
    };
    let mut all = page(after).await?;
    while let Some(after) = all.read.next.take_if(|_| limit.is_none()) {
        let Answer { mut written, read } = page(Some(after)).await?;
        if let (Value::Array(all), Value::Array(more)) =
            (&mut all.written["dead_letters"], &mut written["dead_letters"])
        {
            all.append(more);
        }
        all.written["next"] = written["next"].take();
        all.read.dead_letters.extend(read.dead_letters);
        all.read.next = read.next;
    }
    print(output, &all, describe);
    if let Some(next) = all.read.next {
        tell!("More dead letters follow. The next page: --after {next}");
    }
    Ok(())
}

fn describe(answer: &DeadLetters) -> String {
    let lines = answer.dead_letters.iter().map(|letter| {
        let [seat, id, from, error] =
            [&letter.seat, &letter.delivery.id, &letter.delivery.from, &letter.error].map(String::clone);
        [seat, id, from, time(letter.given_up_at), error]
    });
    table(["SEAT", "ID", "FROM", "GIVEN UP AT", "ERROR"], lines)
}
