//! `crewlet explain`: says why a node serves, waits or sheds its work, or what a seat needs to work.
//!
//! Uses `client`. Tests: `engine/node/tests/http/cli.rs`.

use nodeproto::api::node::Explained;
use nodeproto::api::seats::SeatState;

use super::client::{Client, CommandResult, Connection, segment, usage};
use super::exit::Exit;
use super::output::{print, table, time, with_times};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// A node's id; or `seat` and the handle of a seat
    #[arg(required = true, num_args = 1..=2, value_name = "NODE | seat HANDLE")]
    what: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs the command.
pub(crate) async fn run(Args { what, connection }: Args) -> CommandResult<Exit> {
    let client = Client::new(&connection)?;
    let output = connection.output;
    match &what[..] {
        [node] => {
            let path = format!("/query/nodes/{}/posture", segment(node));
            print(output, &client.get(&path, &[]).await?, |answer: &Explained| format!("{}\n", answer.text));
        }
        [kind, seat] if kind == "seat" => {
            let path = format!("/query/seats/{}/placement", segment(seat));
            print(output, &client.get(&path, &[]).await?, placement);
        }
        _ => return Err(usage("give the id of one node, or `seat` and the handle of a seat")),
    }
    Ok(Exit::Done)
}

fn placement(SeatState { placement: answer, work }: &SeatState) -> String {
    let nodes = answer
        .nodes
        .iter()
        .map(|node| [node.node.clone(), if node.may_hold { "yes" } else { "no" }.to_owned(), node.why.clone()]);
    let mut text = table(["NODE", "MAY HOLD IT", "WHY"], nodes);
    text += &match &answer.holder {
        Some(holder) => format!("{holder} holds the seat.\n"),
        None => "No node holds the seat.\n".to_owned(),
    };
    if let Some(pause) = &answer.paused {
        text += &format!("{} paused it at {}: {}\n", pause.by, time(pause.at), pause.why);
    }
    if let Some(brake) = &answer.braked {
        let until = time(brake.until);
        let ended = brake.ended.join(", ");
        text +=
            &format!("It ended {ended}, and waits until {until}. `crewlet seats retry {}` starts it.\n", answer.seat);
    }
    match work {
        Some(work) => {
            if !work.running.is_empty() {
                text += &format!("Its turn works {}.\n", work.running.join(", "));
            } else if let Some(why) = &work.held_back {
                text += &format!("Its holder starts no turn: {why}\n");
            }
            if let Some(wait) = &work.wait {
                let why = with_times(&wait.why);
                text += &format!("It waits since {} ({}): {why}\n", time(wait.since), wait.reason.name());
            }
            for (id, wait) in &work.aside {
                text += &format!("The wait of {id} ({}) holds only its conversation.\n", wait.reason.name());
            }
        }
        None if answer.holder.is_some() => text += "What it does is unknown: its holder does not answer.\n",
        None => {}
    }
    text + &match answer.waiting {
        Some(1) => "One delivery waits for it.\n".to_owned(),
        Some(count) => format!("{count} deliveries wait for it.\n"),
        None => "More deliveries wait for it than can be counted.\n".to_owned(),
    }
}
