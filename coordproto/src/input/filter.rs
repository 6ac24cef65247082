//! Reads a log filter in the syntax of `RUST_LOG`.
//!
//! That syntax takes any unknown word for a module's name, and then logs only that module: `verbose` ends all logging.
//! Tests: in this file.

/// The levels, also as numbers.
const LEVELS: [&str; 12] = ["off", "error", "warn", "info", "debug", "trace", "0", "1", "2", "3", "4", "5"];

/// The crates that log in our programs, and the name of the broker's own lines.
const TARGETS: [&str; 15] = [
    "async_nats",
    "axum",
    "coordproto",
    "crewlet",
    "engine",
    "h2",
    "hyper",
    "hyper_util",
    "loadgen",
    "nats_server",
    "reqwest",
    "rmcp",
    "rustls",
    "tokio",
    "tower_http",
];

/// A filter for the log, and what is doubtful in its text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogFilter {
    /// The directives, separated by commas.
    pub filter: String,
    /// Each part that has no effect, with its mend.
    pub warnings: Vec<String>,
}

/// The filter that `text` means. If it has no level and no module of our programs, `default` stays in force.
pub fn log_filter(text: &str, default: &str) -> LogFilter {
    let mut kept = Vec::new();
    let mut warnings = Vec::new();
    let mut has_effect = false;
    for directive in text.split(',').map(str::trim).filter(|directive| !directive.is_empty()) {
        let (target, level) = directive.split_once('=').map_or((directive, None), |(to, level)| (to, Some(level)));
        let (target, module) = (target.trim_end(), target.split(':').next().unwrap_or_default().trim_end());
        let is_ours = TARGETS.contains(&module);
        match level {
            // The log's own parser judges spans and fields.
            _ if directive.contains(['[', ']']) => kept.push(directive.to_owned()),
            Some(level) => kept.push(format!("{target}={}", level_of(level).unwrap_or_else(|| level.trim()))),
            None if is_ours => kept.push(directive.to_owned()),
            None => match level_of(directive) {
                Some(level) => kept.push(level.to_owned()),
                None => {
                    let word = crate::key::shortened(directive);
                    warnings.push(format!("{word:?} is ignored; the levels are {}", LEVELS[..6].join(", ")));
                    continue;
                }
            },
        }
        has_effect |= is_ours || level.is_none() || directive.contains('[');
    }
    if !has_effect {
        if !kept.is_empty() {
            warnings.push("it names only modules of other programs; add a level, as in `info,engine=debug`".to_owned());
        }
        kept.insert(0, default.to_owned());
    }
    LogFilter { filter: kept.join(","), warnings }
}

fn level_of(word: &str) -> Option<&'static str> {
    let word = word.trim();
    let word = if word.eq_ignore_ascii_case("warning") { "warn" } else { word };
    LEVELS.into_iter().find(|level| level.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Levels in capitals, Python's `WARNING`, and spaces after commas.
    #[test]
    fn filter_as_people_type_it_is_understood() {
        for (text, want) in [
            ("INFO", "info"),
            (" WARNING ", "warn"),
            ("info, engine::broker = Debug,", "info,engine::broker=debug"),
            ("nats_server", "nats_server"),
            ("off", "off"),
            ("info,other=off", "info,other=off"),
            ("[turn{seat=ada}]=debug", "[turn{seat=ada}]=debug"),
            ("engine=loud", "engine=loud"),
            ("", "default"),
        ] {
            assert_eq!(log_filter(text, "default"), LogFilter { filter: want.to_owned(), warnings: vec![] }, "{text}");
        }
    }

    /// A word that is no level, and the filter of another program in the same shell.
    #[test]
    fn filter_that_would_end_all_logging_is_named_and_keeps_the_default() {
        for (text, want, words) in [
            ("verbose", "warn", "\"verbose\" is ignored; the levels are off, error, warn, info, debug, trace"),
            ("info;debug", "warn", "\"info;debug\" is ignored"),
            ("debgu,engine=info", "engine=info", "\"debgu\" is ignored"),
            ("other=debug", "warn,other=debug", "only modules of other programs"),
        ] {
            let LogFilter { filter, warnings } = log_filter(text, "warn");
            assert!(filter == want && warnings.len() == 1 && warnings[0].contains(words), "{filter} {warnings:?}");
        }
    }
}
