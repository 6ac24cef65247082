//! Runs the command that the arguments name.

use std::process::ExitCode;

use engine::tasks;

use crate::cli::{Cli, Command};
use crate::driver::drive;
#[cfg(feature = "rollout")]
use crate::driver::options::Order;
use crate::results::{compare, page};
use crate::scenarios::budgets::Charging;
use crate::scenarios::fleet::Fleet;
use crate::scenarios::floor::Floor;
use crate::scenarios::listing::Listing;
use crate::scenarios::mix::Mix;
use crate::scenarios::shards::Sharing;
use crate::scenarios::size::Size;
use crate::scenarios::soak::Soak;
#[cfg(feature = "rollout")]
use crate::scenarios::soak::real_nodes::{NodeSoak, NodeSoakArgs};
use crate::support::console::fail;
use crate::support::exit::Exit;
use crate::support::signals::Signals;

/// Runs the command line. The first signal ends it in order, a second signal at once.
pub async fn main(Cli { command, .. }: Cli) -> ExitCode {
    erased(command).await
}

/// A crate that polls a future compiles its body again, unless its type is erased.
#[inline(never)]
fn erased(command: Command) -> futures_util::future::LocalBoxFuture<'static, ExitCode> {
    Box::pin(dispatch(command))
}

async fn dispatch(command: Command) -> ExitCode {
    let mut signals = match Signals::listen() {
        Ok(signals) => signals,
        Err(error) => return fail(Exit::Failed, format_args!("no signal handler: {error}")).into(),
    };
    let first = signals.clone();
    let in_order = async {
        match command {
            Command::Fleet(order) => drive::<Fleet>(order, first).await,
            Command::Listing(order) => drive::<Listing>(order, first).await,
            Command::Mix(order) => drive::<Mix>(order, first).await,
            Command::Budgets(order) => drive::<Charging>(order, first).await,
            Command::Shards(order) => drive::<Sharing>(order, first).await,
            Command::Floor(order) => drive::<Floor>(order, first).await,
            #[cfg(feature = "rollout")]
            Command::Company(order) => drive::<crate::scenarios::company::Company>(order, first).await,
            #[cfg(feature = "rollout")]
            Command::Idle(order) => drive::<crate::scenarios::idle::Idle>(order, first).await,
            #[cfg(feature = "rollout")]
            Command::Chaos(order) => drive::<crate::scenarios::chaos::Chaos>(order, first).await,
            #[cfg(feature = "rollout")]
            Command::Overload(order) => drive::<crate::scenarios::overload::Overload>(order, first).await,
            #[cfg(feature = "rollout")]
            Command::Provider(args) => crate::nodes::provider::command(args, first).await,
            #[cfg(feature = "rollout")]
            Command::Tool(args) => crate::nodes::tool::command(args).await,
            #[cfg(feature = "rollout")]
            Command::Testbed(args) => crate::cli::remote::command(args, first).await,
            #[cfg(feature = "rollout")]
            Command::Rollout(order) => drive::<crate::scenarios::rollout::Rollout>(order, first).await,
            #[cfg(all(feature = "peers", not(feature = "rollout")))]
            Command::Peers(order) if order.args.work.iter().any(|work| work.needs_nodes()) => Err(unbuilt("rollout")),
            #[cfg(feature = "peers")]
            Command::Peers(order) => drive::<crate::scenarios::alternatives::Alternatives>(order, first).await,
            Command::Size(order) => drive::<Size>(order, first).await,
            #[cfg(not(feature = "peers"))]
            Command::Peers(_) => Err(unbuilt("peers")),
            #[cfg(not(feature = "rollout"))]
            Command::Chaos(_)
            | Command::Company(_)
            | Command::Idle(_)
            | Command::Overload(_)
            | Command::Provider(_)
            | Command::Rollout(_) => Err(unbuilt("rollout")),
            #[cfg(feature = "rollout")]
            Command::Soak(Order { args, common }) if args.real_nodes => {
                let args = NodeSoakArgs::of(args, common.brokers, common.duration);
                let args = args.map_err(|why| fail(Exit::Usage, why))?;
                drive::<NodeSoak>(Order { args, common }, first).await
            }
            #[cfg(not(feature = "rollout"))]
            Command::Soak(order) if order.args.real_nodes => Err(unbuilt("rollout")),
            Command::Soak(order) => drive::<Soak>(order, first).await,
            Command::Compare(args) => tasks::blocking(move || compare::command(&args)).await,
            Command::Report(args) => tasks::blocking(move || page::command(&args)).await,
        }
    };
    tokio::select! {
        exit = Box::pin(in_order) => exit.unwrap_or_else(|exit| exit).into(),
        // Dropping the run kills its brokers.
        exit = signals.second() => exit.into(),
    }
}

/// Names the feature that this build lacks.
#[cfg(not(all(feature = "peers", feature = "rollout")))]
fn unbuilt(feature: &str) -> Exit {
    let how = format!("add `--features {feature}` to the cargo command");
    fail(Exit::Usage, format_args!("this build lacks the feature `{feature}`: {how}"))
}
