//! Reads the durations, counts and sizes of flags, and names the flags that have no effect.
//!
//! Uses [`coordproto::input`]. Tests: in this file, and `engine/node/tests/http/flags.rs`.

use std::time::Duration;

use clap::ArgMatches;
use clap::parser::ValueSource;
use coordproto::input::{self, InvalidInput};

use super::output::tell;

/// The largest bucket, in MiB.
const BUCKET_MIB_MAX: u64 = 1 << 30;

/// Reads a duration of zero or more. More than 100 years count as 100 years.
pub(super) fn duration(text: &str) -> Result<Duration, InvalidInput> {
    input::capped_duration(text)
}

/// Reads a duration that is stored in seconds.
pub(super) fn whole_seconds(text: &str) -> Result<Duration, String> {
    match input::duration(text).map_err(|error| error.rule)? {
        whole if whole.subsec_nanos() == 0 => Ok(whole),
        part => Err(format!("this time counts in whole seconds; write {}s", part.as_secs() + 1)),
    }
}

/// Reads a count from `LEAST` to `MOST`.
pub(super) fn count<T: TryFrom<u64>, const LEAST: u64, const MOST: u64>(text: &str) -> Result<T, String> {
    let rule = || format!("a whole number from {LEAST} to {MOST} is expected");
    match input::count(text).map_err(|error| error.rule)? {
        number if (LEAST..=MOST).contains(&number) => T::try_from(number).map_err(|_| rule()),
        _ => Err(rule()),
    }
}

/// Reads a number of MiB, or a size with a unit of bytes, such as `2GiB`.
pub(super) fn mebibytes(text: &str) -> Result<u64, String> {
    // `512M` could be a size, or a count of 512 million MiB.
    let mib = if text.trim_end().ends_with(|letter: char| letter.is_alphabetic()) {
        let bytes = input::size(text).map_err(|error| error.rule)?;
        if !bytes.is_multiple_of(1 << 20) {
            return Err(format!("this size counts in whole MiB; write {}MiB", bytes.div_ceil(1 << 20)));
        }
        bytes >> 20
    } else {
        input::count(text).map_err(|error| error.rule)?
    };
    if (1..=BUCKET_MIB_MAX).contains(&mib) {
        Ok(mib)
    } else {
        Err(format!("from 1 to {BUCKET_MIB_MAX} MiB are expected"))
    }
}

/// Warns of each flag that the other flags leave without an effect. Scripts may pass them, so none is refused.
pub(super) fn warn_of_void_flags(mut matches: &ArgMatches) {
    while let Some((_, below)) = matches.subcommand() {
        matches = below;
    }
    let is_given =
        |name: &str| matches.ids().any(|id| id == name) && matches.value_source(name) == Some(ValueSource::CommandLine);
    for (flag, is_void, when) in [
        ("wait_within", !is_given("wait"), "without --wait"),
        ("sync_interval", is_given("memory"), "with --memory"),
        ("api", is_given("verify"), "with --verify, which asks no node"),
        ("api", is_given("cold"), "with --cold, which changes the files of a node on this machine"),
    ] {
        if is_void && is_given(flag) {
            tell!("crewlet: warning: --{} has no effect {when}", flag.replace('_', "-"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_is_read_in_any_spelling_and_refused_outside_its_range() {
        let limit = count::<u16, 1, 10_000>;
        assert_eq!(["7", "+7", "007", "10k", "10_000"].map(|text| limit(text).unwrap()), [7, 7, 7, 10_000, 10_000]);
        for outside in ["0", "10001", "70k"] {
            assert_eq!(limit(outside).unwrap_err(), "a whole number from 1 to 10000 is expected");
        }
        assert!(limit("1.000").unwrap_err().contains("ambiguous"));
    }

    #[test]
    fn mebibytes_are_a_count_or_a_whole_size() {
        assert_eq!(["512", "1_024", "2GiB", "64 MiB"].map(|text| mebibytes(text).unwrap()), [512, 1024, 2048, 64]);
        assert_eq!(mebibytes("1GB").unwrap_err(), "this size counts in whole MiB; write 954MiB");
        assert_eq!(mebibytes("0").unwrap_err(), "from 1 to 1073741824 MiB are expected");
    }
}
