//! Checks a log filter for the mistakes that `EnvFilter` accepts.
//!
//! It takes an unknown word for a module's name, and then logs only that module: `verbose` ends all logging.
//! Tests: in this file.

use super::InvalidInput;

const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// A filter in the syntax of `RUST_LOG`, without the spaces around its directives.
///
/// # Errors
/// A word that stands alone and is no level, or a space between two parts.
pub fn log_filter(text: &str) -> Result<String, InvalidInput> {
    let directives: Vec<&str> = text.trim_end_matches(',').split(',').map(str::trim).collect();
    let is_level = |word: &str| LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word));
    // A space for a comma, as in `info engine=debug`, makes a module's name that matches nothing.
    let has_space = |directive: &str| directive.split(['=', '[']).next().is_some_and(|module| module.contains(' '));
    if let Some(directive) = directives.iter().find(|directive| has_space(directive)) {
        let directive = crate::key::shortened(directive);
        return Err(InvalidInput::new(format!("{directive:?} has a space; separate its parts with a comma")));
    }
    match directives.iter().find(|directive| !directive.contains(['=', '[']) && !is_level(directive)) {
        None => Ok(directives.join(",")),
        Some(word) => {
            let word = crate::key::shortened(word);
            let levels = LEVELS.join(", ");
            Err(InvalidInput::new(format!("{word:?} is no level; write one of {levels}, or MODULE=LEVEL")))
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
    fn space_between_two_parts_is_refused() {
        assert!(log_filter("info engine=debug").unwrap_err().rule.contains("with a comma"));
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
