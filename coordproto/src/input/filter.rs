//! Checks a log filter for the one mistake that `EnvFilter` accepts.
//!
//! It takes an unknown word for a module's name, and then logs only that module: `verbose` ends all logging.
//! Tests: in this file.

use super::Invalid;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// A filter in the syntax of `RUST_LOG`, without the spaces around its directives.
///
/// # Errors
/// A word that stands alone and is no level.
pub fn log_filter(text: &str) -> Result<String, Invalid> {
    let directives: Vec<&str> = text.trim_end_matches(',').split(',').map(str::trim).collect();
    let is_level = |word: &str| LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word));
    match directives.iter().find(|directive| !directive.contains(['=', '[']) && !is_level(directive)) {
        None => Ok(directives.join(",")),
        Some(word) => {
            let word = crate::key::shortened(word);
            let levels = LEVELS.join(", ");
            Err(Invalid::new(format!("{word:?} is no level; write one of {levels}, or MODULE=LEVEL")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_with_levels_is_accepted() {
        for (text, want) in [
            (" INFO ", "INFO"),
            ("info, engine::broker=debug,", "info,engine::broker=debug"),
            ("[turn{seat=ada}]=debug", "[turn{seat=ada}]=debug"),
        ] {
            assert_eq!(log_filter(text).unwrap(), want);
        }
    }

    #[test]
    fn word_that_is_no_level_is_refused() {
        for (text, word) in [("verbose", "verbose"), ("info;debug", "info;debug"), ("a=info,debgu", "debgu"), (" ", "")]
        {
            let error = log_filter(text).unwrap_err();
            assert!(error.rule.starts_with(&format!("{word:?} is no level; write one of off, error")), "{error}");
        }
    }
}
