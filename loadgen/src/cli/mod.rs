//! Command-line arguments.

pub(crate) mod dispatch;
pub(crate) mod entry;
pub(crate) mod log;
#[cfg(feature = "rollout")]
pub(crate) mod remote;

use std::path::PathBuf;

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use nodeproto::terminal;

use crate::driver::options::{Order, Output};
use crate::results::compare::CompareArgs;
use crate::results::page::PageArgs;
use crate::scenarios::budgets::BudgetsArgs;
use crate::scenarios::fleet::FleetArgs;
use crate::scenarios::floor::FloorArgs;
use crate::scenarios::listing::ListingArgs;
use crate::scenarios::mix::MixArgs;
use crate::scenarios::shards::ShardsArgs;
use crate::scenarios::size::SizeArgs;
use crate::scenarios::soak::SoakArgs;
use crate::support::console::warn;

/// Loads the coordination store and checks that every answer is correct.
#[derive(Debug, Parser)]
#[command(version, max_term_width = 100, after_help = EXITS)]
pub struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Logs what the engine and the brokers do.
    #[arg(short, long, global = true)]
    verbose: bool,
    /// Shows no progress.
    #[arg(short, long, global = true, conflicts_with = "verbose")]
    quiet: bool,
}

impl Cli {
    /// Reads the arguments of this process, and warns of those without an effect. An error ends the process.
    pub fn of_process() -> Cli {
        let matches = Cli::command().try_get_matches().unwrap_or_else(|error| {
            // An error quotes its argument, so take the error of the escaped arguments.
            let escaped = std::env::args_os().map(|argument| terminal::line(&argument.to_string_lossy()).into_owned());
            Cli::command().try_get_matches_from(escaped).err().unwrap_or(error).exit()
        });
        void_flags(&matches).into_iter().for_each(warn);
        Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    /// Whether `--verbose` is given.
    pub(crate) fn is_verbose(&self) -> bool {
        self.verbose
    }

    /// The log events to show, in the syntax of `RUST_LOG`.
    pub fn log_filter(&self) -> &'static str {
        match self.command {
            _ if self.verbose => "warn,loadgen=info,engine=info",
            // The run overloads and kills brokers on purpose. Its summary counts the warnings of its many nodes.
            Command::Size { .. } => "off,loadgen=warn,engine::broker=warn",
            _ => "warn",
        }
    }

    /// Whether to hide the progress.
    pub fn is_quiet(&self) -> bool {
        self.quiet
    }
}

/// The shared options that this command line leaves without an effect. Scripts may pass them, so none is refused.
fn void_flags(matches: &ArgMatches) -> Vec<&'static str> {
    let Some((command, matches)) = matches.subcommand() else { return Vec::new() };
    let is_given =
        |name: &str| matches.ids().any(|id| id == name) && matches.value_source(name) == Some(ValueSource::CommandLine);
    // `compare` has no table, and an output of another type.
    let has_table = is_given("table") && !is_given("baseline");
    let is_void_table = has_table && matches.get_one("output") == Some(&Output::Json);
    let all = [
        (command == "size" && is_given("duration"), "--duration has no effect: a search runs until it has its answer"),
        (is_void_table, "--table has no effect with --output json"),
    ];
    all.into_iter().filter_map(|(is_void, text)| is_void.then_some(text)).collect()
}

const EXITS: &str = "\
Exit codes:
  0    no anomaly
  1    an anomaly was found, or loadgen itself failed
  2    invalid arguments, or a file that cannot be read
  3    a service level was missed, seats had no holder at the end, a soak found growth, a fleet did not recover from `overload`, `size` found that the seats do not fit (also after a broker's loss), or a figure is worse than the baseline (with --fail-on-regression)
  4    the brokers did not start or answer, no seat or key came up for a minute, `size` ends with \"No answer\", `overload` could not send its load, or the baseline is not comparable
  130  interrupted (143: terminated), no anomaly; the report says how far the run got";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Fleet(Order<FleetArgs>),
    Listing(Order<ListingArgs>),
    Mix(Order<MixArgs>),
    Budgets(Order<BudgetsArgs>),
    #[command(mut_arg("duration", |arg| arg.hide(true)), mut_arg("floor", |arg| arg.hide(true)))]
    Shards(Order<ShardsArgs>),
    // A summary has no room for a line for each cell.
    #[command(mut_arg("table", |arg| arg.hide(true).default_value("true")), mut_arg("floor", |arg| arg.hide(true)))]
    #[command(mut_arg("creds", |arg| arg.hide(true).value_parser(not_raw)))]
    #[command(mut_arg("tls_ca", |arg| arg.hide(true).value_parser(not_raw)))]
    Floor(Order<FloorArgs>),
    #[cfg(feature = "rollout")]
    #[command(mut_arg("duration", |arg| arg.default_value("2m")))]
    #[command(mut_arg("url", |arg| arg.hide(true).value_parser(not_ours)))]
    #[command(mut_arg("creds", |arg| arg.hide(true)), mut_arg("tls_ca", |arg| arg.hide(true)))]
    Company(Order<crate::scenarios::company::CompanyArgs>),
    #[cfg(feature = "rollout")]
    #[command(mut_arg("duration", |arg| arg.default_value("2m")))]
    #[command(mut_arg("url", |arg| arg.hide(true).value_parser(not_ours)))]
    #[command(mut_arg("creds", |arg| arg.hide(true)), mut_arg("tls_ca", |arg| arg.hide(true)))]
    Idle(Order<crate::scenarios::idle::IdleArgs>),
    #[cfg(feature = "rollout")]
    #[command(mut_arg("duration", |arg| arg.default_value("10m")), mut_arg("floor", |arg| arg.hide(true)))]
    #[command(mut_arg("brokers", |arg| arg.help("Nodes, each with its own broker: 3 or 5").value_parser(members)))]
    #[command(mut_arg("url", |arg| arg.hide(true).value_parser(not_ours)))]
    #[command(mut_arg("creds", |arg| arg.hide(true)), mut_arg("tls_ca", |arg| arg.hide(true)))]
    Chaos(Order<crate::scenarios::chaos::ChaosArgs>),
    #[cfg(feature = "rollout")]
    #[command(mut_arg("duration", |arg| arg.help("Length of the overload, with a unit, like 90s or 1m30s")))]
    #[command(mut_arg("url", |arg| arg.hide(true).value_parser(not_ours)), mut_arg("floor", |arg| arg.hide(true)))]
    #[command(mut_arg("creds", |arg| arg.hide(true)), mut_arg("tls_ca", |arg| arg.hide(true)))]
    Overload(Order<crate::scenarios::overload::OverloadArgs>),
    #[cfg(feature = "rollout")]
    Provider(crate::nodes::provider::ProviderArgs),
    #[cfg(feature = "rollout")]
    #[command(hide = true)]
    Tool(crate::nodes::tool::ToolArgs),
    #[cfg(feature = "rollout")]
    #[command(hide = true)]
    Testbed(crate::cli::remote::TestbedArgs),
    #[cfg(feature = "rollout")]
    Rollout(Order<crate::scenarios::rollout::RolloutArgs>),
    Peers(Order<crate::scenarios::peers_args::PeersArgs>),
    /// Measures how fast a configuration reaches every node (needs a build with --features rollout).
    #[cfg(not(feature = "rollout"))]
    Rollout(Unbuilt),
    /// Runs a company on real nodes (needs a build with --features rollout).
    #[cfg(not(feature = "rollout"))]
    Company(Unbuilt),
    /// Runs a cluster of real nodes under random faults (needs a build with --features rollout).
    #[cfg(not(feature = "rollout"))]
    Chaos(Unbuilt),
    /// Kills, restarts and overloads a fleet of real nodes (needs a build with --features rollout).
    #[cfg(not(feature = "rollout"))]
    Overload(Unbuilt),
    /// Measures what a company's nodes cost while nothing happens (needs a build with --features rollout).
    #[cfg(not(feature = "rollout"))]
    Idle(Unbuilt),
    /// Runs a scripted chat-completions provider (needs a build with --features rollout).
    #[cfg(not(feature = "rollout"))]
    Provider(Unbuilt),
    #[command(mut_arg("duration", |arg| arg.default_value("30m")))]
    Soak(Order<SoakArgs>),
    #[command(mut_arg("slo", |arg| arg.default_value("renew.p99<50ms")))]
    #[command(mut_arg("duration", |arg| arg.hide(true)), mut_arg("floor", |arg| arg.hide(true)))]
    Size(Order<SizeArgs>),
    Compare(CompareArgs),
    Report(PageArgs),
}

/// The arguments of a command that this build lacks.
#[cfg(not(feature = "rollout"))]
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Unbuilt {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _arguments: Vec<String>,
}

#[cfg(feature = "rollout")]
fn members(input: &str) -> Result<u8, &'static str> {
    match input {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("a cluster has 3 or 5 members"),
    }
}

#[cfg(feature = "rollout")]
fn not_ours(_: &str) -> Result<String, String> {
    Err(crate::harness::target::Unavailable::NotOurs.to_string())
}

fn not_raw(_: &str) -> Result<PathBuf, &'static str> {
    Err("raw requests support no TLS and no credentials file")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use clap::Args;

    use super::*;
    use crate::driver::options::Common;

    #[derive(Debug, Parser)]
    struct Line<A: Args> {
        #[command(flatten)]
        order: Order<A>,
    }

    /// The arguments of a scenario.
    pub(crate) fn parse<A: Args>(line: &str) -> Result<A, String> {
        let words = line.split(' ').filter(|word| !word.is_empty());
        let line = Line::try_parse_from(["loadgen"].into_iter().chain(words)).map_err(|error| error.to_string())?;
        Ok(line.order.args)
    }

    #[derive(Debug, Args)]
    struct Nothing {}

    fn common(line: &str) -> Common {
        Line::<Nothing>::try_parse_from(line.split(' ')).unwrap().order.common
    }

    /// Asserts that each of these lines is refused with an error that names the input and the rule.
    #[track_caller]
    pub(crate) fn senseless<A: Args + std::fmt::Debug>(lines: &[(&str, &str, &str)]) {
        for (line, input, rule) in lines {
            let error = parse::<A>(line).unwrap_err();
            assert!(error.contains(input) && error.contains(rule), "{line}: {error}");
        }
    }

    #[test]
    fn three_brokers_are_started_unless_others_are_named() {
        assert_eq!((common("loadgen").brokers, common("loadgen").url), (3, None));
        assert!(common("loadgen --url nats://127.0.0.1:4222").url.is_some());
    }

    #[test]
    fn each_command_has_a_help_text_of_its_own() {
        let cli = Cli::command();
        let texts = cli.get_subcommands().map(|command| command.get_about().map(ToString::to_string));
        let distinct: BTreeSet<Option<String>> = texts.collect();
        assert_eq!(distinct.len(), cli.get_subcommands().count(), "{distinct:?}");
    }

    #[test]
    fn soak_runs_for_half_an_hour_on_its_own_brokers() {
        let soak = |line: &str| Cli::try_parse_from(line.split(' '));
        let Command::Soak(order) = soak("loadgen soak").unwrap().command else { panic!("another command") };
        assert_eq!(order.common.duration, Duration::from_secs(1800));
        assert_eq!((order.common.url, order.args.real_nodes), (None, false));
    }

    #[cfg(feature = "rollout")]
    #[test]
    fn load_with_its_own_nodes_refuses_a_url() {
        let error = Cli::try_parse_from("loadgen chaos --url nats://10.0.0.1:4222".split(' ')).unwrap_err().to_string();
        assert!(error.contains("nats://10.0.0.1:4222") && error.contains("brokers that it starts itself"), "{error}");
    }

    #[test]
    fn flag_without_an_effect_is_named() {
        let void = |line: &str| void_flags(&Cli::command().try_get_matches_from(line.split(' ')).unwrap()).concat();
        assert!(void("loadgen size --duration 10s").starts_with("--duration has no effect"));
        assert!(void("loadgen fleet --table --output json").starts_with("--table has no effect"));
        for line in [
            "loadgen size",
            "loadgen fleet --duration 1s --table",
            "loadgen floor --output json",
            "loadgen compare a b --output json",
        ] {
            assert_eq!(void(line), "", "{line}");
        }
    }

    #[test]
    fn seed_keeps_all_its_bits() {
        assert_eq!(common("loadgen --seed 18446744073709551615").seed, Some(u64::MAX));
    }

    #[test]
    fn what_makes_no_sense_names_the_input_and_the_rule() {
        senseless::<Nothing>(&[
            ("--duration 30", "30", "unit"),
            ("--brokers 2", "2", "1, 3 or 5"),
            ("--url nats://127.0.0.1:4222 --brokers 3", "--brokers", "cannot be used with"),
            ("--creds x.creds", "--url", "required"),
            ("--url nats://a --creds x.creds --floor", "--floor", "cannot be used with"),
            ("--output yaml", "yaml", "possible values"),
            ("--slo renew.p99<20", "`renew.p99<20`", "unit"),
            ("--slo renew.p98<20ms", "`renew.p98<20ms`", "p50, p90"),
            ("--fail-on-regression", "--baseline", "required"),
        ]);
    }
}
