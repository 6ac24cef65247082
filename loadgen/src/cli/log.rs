//! The log of loadgen, on stderr. `RUST_LOG` sets its level, or else the arguments do.
//!
//! Uses [`coordproto::input::log_filter`]. Tests: `loadgen/tests/scenarios/input.rs`.

use std::process::ExitCode;

use coordproto::input;
use nodeproto::terminal;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

use crate::cli::Cli;
use crate::measure::events;
use crate::support::console::{clear_progress, fail, may_colour, warn};
use crate::support::exit::Exit;

/// Starts the log of this process.
///
/// # Errors
/// The exit code for an invalid `RUST_LOG`, which is also reported on stderr.
pub fn start_log(cli: &Cli) -> Result<(), ExitCode> {
    let invalid = |error: &dyn std::fmt::Display| ExitCode::from(fail(Exit::Usage, format_args!("RUST_LOG: {error}")));
    let filter = match engine::input::variable("RUST_LOG").map_err(|error| invalid(&error))? {
        Some(given) if !given.is_empty() => {
            let directives = input::log_filter(&given).map_err(|error| invalid(&error))?;
            let filter = EnvFilter::builder().parse(directives).map_err(|error| invalid(&error))?;
            if cli.is_verbose() {
                warn("RUST_LOG sets the log's level, in place of --verbose");
            }
            filter
        }
        _ => EnvFilter::new(cli.log_filter()),
    };
    let writer = || {
        clear_progress();
        std::io::stderr()
    };
    let log = tracing_subscriber::fmt::layer().fmt_fields(OneLine).with_writer(writer);
    // Errors of the log itself would go to the same closed stderr.
    let log = log.with_ansi(may_colour(&std::io::stderr())).log_internal_errors(false).with_filter(filter);
    tracing_subscriber::registry().with(log).with(events::counter(&events::COUNTS)).init();
    Ok(())
}

/// Writes the fields of an event on one line, so that no text can forge another event or command a terminal.
struct OneLine;

impl<'a> FormatFields<'a> for OneLine {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::line(&text))
    }
}
