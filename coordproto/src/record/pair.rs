//! Keys of one segment made of two names: `left|right`.
//!
//! A `|` or `\` in the left name is escaped with `\`. So the first bare `|` separates the names, and no two pairs share a key.
//!
//! Tests: in this file.

use std::iter::once;

use crate::answer::BadArgument;
use crate::key::Key;

const SEPARATOR: char = '|';
const ESCAPE: char = '\\';

/// The key of a pair of names. Each comes with its label for errors.
///
/// # Errors
/// An empty name, or names too long for a key.
pub(super) fn key(left: (&'static str, &str), right: (&'static str, &str)) -> Result<Key, BadArgument> {
    let (_, left_name) = left;
    let (_, right_name) = right;
    let mut pair = String::with_capacity(left_name.len() + right_name.len() + 1);
    for (what, name) in [left, right] {
        if name.is_empty() {
            return Err(BadArgument::new(what, name, "it cannot be empty"));
        }
    }
    for c in left_name.chars() {
        if c == SEPARATOR || c == ESCAPE {
            pair.push(ESCAPE);
        }
        pair.push(c);
    }
    pair.push(SEPARATOR);
    pair.push_str(right_name);
    // If the key is too long, the error names the longer part.
    let (what, name) = if left_name.len() > right_name.len() { left } else { right };
    Key::from_segments(what, name, once(&*pair))
}

/// The two names of a key; `None` for a key that no pair produces.
pub(super) fn parts(key: &Key) -> Option<(String, String)> {
    let mut segments = key.segments();
    let pair = segments.next()?;
    if segments.next().is_some() {
        return None;
    }
    let mut left = String::new();
    let mut chars = pair.chars();
    loop {
        match chars.next()? {
            SEPARATOR => break,
            ESCAPE => left.push(chars.next()?),
            c => left.push(c),
        }
    }
    let right = chars.as_str().to_owned();
    // Accept only the spelling that `self::key` produces.
    let own = self::key(("", &left), ("", &right)).ok()?;
    (own == *key).then_some((left, right))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_pair_is_one_segment() {
        for (left, right, want) in [
            ("alpha", "x1", "alpha=7Cx1"),
            ("a:b", "2026-01-02T03:04:05Z", "a=3Ab=7C2026-01-02T03=3A04=3A05Z"),
            ("a|b", "c", "a=5C=7Cb=7Cc"),
            ("a", "b|c", "a=7Cb=7Cc"),
            ("a\\", "|", "a=5C=5C=7C=7C"),
        ] {
            let key = key(("left", left), ("right", right)).unwrap();
            assert_eq!((key.as_str(), parts(&key)), (want, Some((left.to_owned(), right.to_owned()))));
        }
    }

    #[test]
    fn a_key_of_another_shape_is_no_pair() {
        for raw in ["a", "a.b", "a=7Cb.c", "=7Cb", "a=7C", "a=5C", "a=5Cb=7Cc"] {
            assert_eq!(parts(&Key::parse(raw).unwrap()), None, "{raw}");
        }
    }

    #[test]
    fn an_empty_name_and_names_too_long_are_refused_by_the_word_for_them() {
        let long = "a".repeat(10_240);
        for (left, right, want) in [("", "x", "scope"), ("x", "", "key"), (&long, "x", "scope"), ("x", &long, "key")] {
            let error = key(("scope", left), ("key", right)).unwrap_err();
            assert!(error.what == want && error.given.len() < 300, "{error}");
        }
    }

    proptest! {
        #[test]
        fn no_two_pairs_make_one_key(left in r"[a|\\]{1,4}", right in r"[a|\\]{1,4}") {
            let key = key(("left", &left), ("right", &right)).unwrap();
            prop_assert_eq!(parts(&key), Some((left, right)));
        }
    }
}
