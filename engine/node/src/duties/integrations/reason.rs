//! Why a sender refused a hook, in its own words. A finding is stored and logged, so each word that may be secret is hidden.
//!
//! Uses `wanted`. Tests: `integrations/tests/requests.rs`.

use serde_json::Value;
use zeroize::Zeroizing;

use super::wanted::Wanted;

/// How many words a finding quotes, and the bytes of the longest.
const WORDS: usize = 40;
const WORD_BYTES: usize = 20;

/// A word that shares this many letters in a row with a secret counts as a part of it.
const SHARED_LETTERS: usize = 6;

/// The `message` and the `errors` of a JSON reply, as GitHub and Gitea write them.
pub(super) fn of(wanted: &Wanted, body: &[u8]) -> Option<String> {
    let reply: Value = serde_json::from_slice(body).ok()?;
    let errors = reply["errors"].as_array().into_iter().flatten();
    let errors = errors.flat_map(|error| [error, &error["field"], &error["code"], &error["message"]]);
    let texts: Vec<&str> = [&reply["message"]].into_iter().chain(errors).filter_map(Value::as_str).collect();

    let mut secrets = Zeroizing::new(format!("{} {}", *wanted.secret, wanted.url));
    let headers = wanted.headers.values().map(|value| String::from_utf8_lossy(value.as_bytes()));
    for value in headers.chain(wanted.url.query_pairs().map(|(_, value)| value)) {
        secrets.extend([" ", &*value]);
    }
    let text = texts.join(": ");
    let words = text.split_whitespace().take(WORDS).map(|word| if is_plain(word, &secrets) { word } else { "***" });
    Some(words.collect::<Vec<_>>().join(" ")).filter(|reason| !reason.is_empty())
}

/// Whether a word is prose. Digits, symbols or its length mark a secret that the sender has encoded.
fn is_plain(word: &str, secrets: &str) -> bool {
    let is_secret = |run: &str| {
        runs(secrets).any(|secret| secret == run)
            || (SHARED_LETTERS..=run.len()).any(|end| secrets.contains(&run[end - SHARED_LETTERS..end]))
    };
    word.len() <= WORD_BYTES
        && word.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_-.,:;'\"`()[]".contains(&byte))
        && runs(word).next().is_some()
        && !runs(word).any(is_secret)
}

fn runs(text: &str) -> impl Iterator<Item = &str> {
    text.split(|one: char| !one.is_ascii_alphanumeric()).filter(|run| !run.is_empty())
}
