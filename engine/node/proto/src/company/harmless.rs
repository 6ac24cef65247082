//! Says which commands, arguments, URLs and fields of a request cannot be credentials. `redact` masks the others.
//!
//! A password can look like any word, so each rule lists what it accepts. Tests: `company/tests/masks.rs`.

use super::template;

/// The longest word of letters. Generated tokens are longer, or have digits and capitals.
const WORD_CHARS_MAX: usize = 24;
/// The longest word with digits, such as `v1beta` or `python3`.
const WORD_WITH_DIGITS_CHARS_MAX: usize = 7;

const SCRIPT_EXTENSIONS: &[&str] = &[".py", ".js", ".mjs", ".ts", ".sh", ".jar"];

/// The parts of a field's name that announce a credential.
const CREDENTIAL_NAMES: &[&str] = &["auth", "credential", "key", "pass", "secret", "token"];

/// A program's name, without arguments or variables.
pub(super) fn command(text: &str) -> bool {
    !text.contains([' ', '=', ':'])
}

/// A reference, a flag, a path, a scoped package, a script or a harmless URL. The value of a flag must be one of these too.
pub(super) fn argument(text: &str) -> bool {
    if let Some(flag) = text.strip_prefix("--") {
        return match flag.split_once('=') {
            Some((name, value)) => has_only_words(name) && value_of_argument(value),
            None => has_only_words(flag),
        };
    }
    match text.strip_prefix('-') {
        // Some programs take a password directly after `-p`.
        Some(flag) => flag.len() <= 1,
        None => value_of_argument(text),
    }
}

fn value_of_argument(text: &str) -> bool {
    if text.contains("://") {
        return url(text);
    }
    let is_path = ["/", "./", "../", "~/", "${"].iter().any(|start| text.starts_with(start));
    let is_package = text.starts_with('@') && text.contains('/');
    let is_script = SCRIPT_EXTENSIONS.iter().any(|extension| text.ends_with(extension));
    (is_path || is_package || is_script) && has_only_words(&template::literals(text))
}

/// A URL whose path has only words, and whose password and query values are references.
pub(super) fn url(text: &str) -> bool {
    let literals = template::literals(text);
    let after_scheme = literals.split_once("://").map_or(&*literals, |(_, rest)| rest);
    // A password may contain `/` or `?`. Without a colon, the user's name may be a token.
    let location = match after_scheme.rsplit_once('@') {
        None => after_scheme,
        Some((login, location)) if login.strip_suffix(':').is_some_and(has_only_words) || login.is_empty() => location,
        Some(_) => return false,
    };
    let (location, query) = location.split_once(['?', '#', ';']).unwrap_or((location, ""));
    let path = location.split_once('/').map_or("", |(_host, path)| path);
    let has_no_value = |pair: &str| pair.is_empty() || pair.strip_suffix('=').is_some_and(has_only_words);
    has_only_words(path) && query.split('&').all(has_no_value)
}

/// The name of a field in a free object, such as a provider's `body`.
pub(super) fn field_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    !CREDENTIAL_NAMES.iter().any(|part| name.contains(part))
}

fn has_only_words(text: &str) -> bool {
    text.split(['/', '-', '_', '.', '@', '~']).all(is_word)
}

fn is_word(text: &str) -> bool {
    let after_capital = text.strip_prefix(|first: char| first.is_ascii_uppercase()).unwrap_or(text);
    if after_capital.bytes().all(|byte| byte.is_ascii_lowercase()) {
        return text.len() <= WORD_CHARS_MAX;
    }
    let has_no_capital = text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    has_no_capital && text.len() <= WORD_WITH_DIGITS_CHARS_MAX
}
