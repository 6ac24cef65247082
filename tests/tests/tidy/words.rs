//! Counts the idioms that a reader has to decode. `docs/CONTRIBUTING.md` has the rules of writing.

use super::tree;

/// Each hides who acts, or says something by its opposite.
const IDIOMS: [&str; 14] = [
    "nobody",
    "somebody",
    "whoever",
    "whatever",
    "is told",
    "are told",
    "was told",
    "were told",
    "comes to",
    "came to",
    "is none",
    "are none",
    "no less",
    "so many",
];

/// How many may stand in 10,000 words of comments. Lower it; never raise it.
const IN_COMMENTS_MAX: usize = 5;

fn words(text: &str) -> Vec<String> {
    text.split(|letter: char| !letter.is_alphabetic()).filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

fn idioms(words: &[String]) -> Vec<&'static str> {
    let mut found = Vec::new();
    for idiom in IDIOMS {
        let parts: Vec<&str> = idiom.split(' ').collect();
        let stands = words.windows(parts.len()).filter(|window| window.iter().eq(parts.iter()));
        found.extend(stands.map(|_| idiom));
    }
    found
}

#[test]
fn pages_have_no_idioms() {
    for file in tree::files(&[".md"]) {
        // Text in backticks is a name.
        let found = idioms(&words(&file.text.split('`').step_by(2).collect::<Vec<_>>().join(" ")));
        assert!(found.is_empty(), "{}: {found:?}", file.path);
    }
}

#[test]
fn comments_have_few_idioms() {
    let (mut count, mut all, mut worst) = (0, 0, Vec::new());
    for file in tree::files(&[".rs"]) {
        let comments = file.text.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
        let words = words(&comments.collect::<Vec<_>>().join("\n"));
        let found = idioms(&words).len();
        worst.push((found, file.path));
        (count, all) = (count + found, all + words.len());
    }
    worst.sort_unstable_by(|a, b| b.cmp(a));
    worst.truncate(12);
    println!("{count} idioms in {all} words of comments");
    assert!(count * 10_000 <= all * IN_COMMENTS_MAX, "{count} in {all} words, most of them in {worst:#?}");
}
