//! The options that all scenarios share.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use coordproto::input;

use crate::results::slo::Slo;
use crate::support::duration;

// The arguments of a scenario, and the options that all share. A doc comment here or on `Common` would replace the help text of
// every scenario.
#[derive(Debug, Args)]
pub(crate) struct Order<A: Args> {
    #[command(flatten)]
    pub(crate) args: A,
    #[command(flatten)]
    pub(crate) common: Common,
}

#[derive(Debug, Args)]
pub(crate) struct Common {
    /// Length of the measurement, with a unit, like 90s or 1m30s.
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = duration::parse)]
    pub(crate) duration: Duration,
    /// NATS servers to start, which end with the run: 1, 3 or 5.
    #[arg(long, value_name = "N", default_value = "3", value_parser = brokers, conflicts_with = "url")]
    pub(crate) brokers: u8,
    /// Round trip between any two brokers, like 2ms for three zones, up to 1s; defaults to plain loopback.
    #[arg(long, value_name = "TIME", value_parser = round_trip, conflicts_with = "url")]
    pub(crate) round_trip: Option<Duration>,
    /// Addresses of a running NATS to use instead, separated by commas; give a password through the variable.
    #[arg(long, value_name = "URL[,URL]", env = "LOADGEN_URL", hide_env_values = true)]
    pub(crate) url: Option<String>,
    /// Credentials file for the NATS at --url.
    #[arg(long, value_name = "FILE", requires = "url")]
    pub(crate) creds: Option<PathBuf>,
    /// CA certificates (PEM) to verify the NATS at --url; a connection without TLS is then refused.
    #[arg(long, value_name = "FILE", requires = "url")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Seed for all random choices; defaults to the seed of the --baseline report, or to 42.
    #[arg(long, value_name = "N", value_parser = input::count)]
    pub(crate) seed: Option<u64>,
    /// Directory for report.json, report.html, the latency distributions (*.hgrm) and the interval log (latency.hlog).
    #[arg(short, long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
    /// File for the report as a page; with --out, that is DIR/report.html unless this is given.
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// File for the results as JUnit XML, with a case for each service level and check.
    #[arg(long, value_name = "FILE")]
    pub(crate) junit: Option<PathBuf>,
    /// After the run, measures raw NATS requests for two seconds each, as a baseline for the operations.
    #[arg(long, conflicts_with_all = ["creds", "tls_ca"])]
    pub(crate) floor: bool,
    /// Prints every figure after the run, not only a summary.
    #[arg(long)]
    pub(crate) table: bool,
    /// Output on stdout after the run: text, or report.json.
    #[arg(long, value_name = "text|json", value_enum, hide_possible_values = true, default_value_t = Output::Text)]
    pub(crate) output: Output,
    /// Service level to check, like 'renew.all.p99<20ms' or 'claim.unknown<0.1%', in quotes; may be given several times.
    #[arg(long, value_name = "OP.FIGURE<BOUND")]
    pub(crate) slo: Vec<Slo>,
    /// The report of an earlier run to compare this run with: its directory, or its report.json.
    #[arg(long, value_name = "DIR")]
    pub(crate) baseline: Option<PathBuf>,
    /// Exits with status 3 when a figure is worse than in the --baseline report.
    #[arg(long, requires = "baseline")]
    pub(crate) fail_on_regression: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    Text,
    Json,
}

pub(crate) fn brokers(input: &str) -> Result<u8, String> {
    match input {
        "1" => Ok(1),
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("1, 3 or 5: an even number survives no more than the odd one below it".to_owned()),
    }
}

pub(crate) fn round_trip(text: &str) -> Result<Duration, String> {
    let given = input::duration(text).map_err(|error| error.rule)?;
    if given <= Duration::from_secs(1) { Ok(given) } else { Err("at most 1s is expected".to_owned()) }
}
