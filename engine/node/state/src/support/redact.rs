//! Hides secrets in texts that people read. Tests: in this file, and `engine/node/agents/src/mcp/spec.rs`.

use zeroize::Zeroizing;

/// A shorter text is no credential. Without it, a log in which every `1` is hidden would say nothing.
const SECRET_MIN: usize = 4;

/// The secrets of one component. They stay in memory, and have no printed form.
#[derive(PartialEq, Eq)]
pub struct Secrets(Vec<Zeroizing<String>>);

impl Secrets {
    /// Each line of these texts is a secret.
    pub fn new(texts: impl IntoIterator<Item = Zeroizing<String>>) -> Secrets {
        let lines = |text: &str| text.lines().map(|line| Zeroizing::new(line.to_owned())).collect::<Vec<_>>();
        let mut secrets: Vec<_> = texts.into_iter().flat_map(|text| lines(&text)).collect();
        secrets.retain(|secret| secret.len() >= SECRET_MIN);
        // The longest first: one secret can be a part of another.
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Secrets(secrets)
    }

    /// The text without its secrets, and cut after `limit` bytes. To hide one that the cut divides, the text goes on for
    /// [`longest`](Secrets::longest) bytes.
    pub fn redact(&self, text: &[u8], limit: usize) -> String {
        let mut shown = Vec::new();
        let mut at = 0;
        while at < text.len().min(limit) {
            match self.0.iter().find(|secret| text[at..].starts_with(secret.as_bytes())) {
                Some(secret) => {
                    shown.extend_from_slice(b"***");
                    at += secret.len();
                }
                None => {
                    shown.push(text[at]);
                    at += 1;
                }
            }
        }
        String::from_utf8_lossy(&shown).into_owned()
    }

    /// The length of the longest secret.
    pub fn longest(&self) -> usize {
        self.0.first().map_or(0, |secret| secret.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_never_shows_a_secret_or_a_part_of_one() {
        let secrets =
            Secrets::new(["hunter2\nsecond line", "hunter2-and-more", "1"].map(|s| Zeroizing::new(s.to_owned())));
        let shown = |text: &str, limit| secrets.redact(text.as_bytes(), limit);
        assert_eq!(shown("1 bad key hunter2, second line.", 99), "1 bad key ***, ***.");
        assert_eq!(shown("hunter2-and-more", 99), "***");
        assert_eq!(shown("key hunter2", 6), "key ***");
        assert_eq!(shown("hunter2 hunter2 abc", 10), "*** ***");
        assert_eq!(secrets.longest(), "hunter2-and-more".len());
    }
}
