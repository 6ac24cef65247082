//! The names under which a model knows the tools of a server. Tests: in this file.
//!
//! A name depends on the company and on the server's own list. It is the same on every node, whichever other servers run.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

/// The longest name that providers accept.
const NAME_MAX: usize = 64;
/// The part of a name that is kept before a number.
const STEM_MAX: usize = NAME_MAX - 6;

/// One name for each of `tools`. `servers` are all servers of the seat, `server` among them.
pub(super) fn of(server: &str, tools: &[&str], servers: &[&str]) -> Vec<String> {
    let mut taken = BTreeSet::new();
    // The last number of each stem, so that many equal names cost no more than many different ones.
    let mut last_numbers = BTreeMap::new();
    let name = |tool: &&str| {
        let whole = joined(server, tool);
        let numbered = |nth: usize| match nth {
            1 => prefix(&whole, NAME_MAX).to_owned(),
            _ => format!("{}_{nth}", prefix(&whole, STEM_MAX)),
        };
        let last = last_numbers.entry(prefix(&whole, STEM_MAX).to_owned()).or_insert(1);
        let mut numbers = std::iter::once(1).chain(*last + 1..);
        let nth = numbers.find(|nth| taken.insert(numbered(*nth))).expect("there are enough numbers");
        *last = nth.max(*last);
        let name = numbered(nth);
        if owner(&name, servers) == Some(server) {
            return name;
        }
        // A tool of another server could get the same name.
        let digest = Sha256::digest(format!("{server}/{tool}"));
        let digest = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
        format!("_{}_{digest:08x}", prefix(&whole, NAME_MAX - 10))
    };
    tools.iter().map(name).collect()
}

/// Both names in the characters that providers accept. Gemini refuses a digit at the start.
fn joined(server: &str, tool: &str) -> String {
    let start = if server.starts_with(|c: char| c.is_ascii_digit()) { "_" } else { "" };
    let accepted = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
    format!("{start}{server}__{tool}").chars().map(accepted).collect()
}

/// The one server that may use a name. `a__b__c` could be a tool of `a` or of `a__b`: the longer server gets it.
fn owner<'a>(name: &str, servers: &[&'a str]) -> Option<&'a str> {
    let candidates = servers.iter().filter(|server| name.starts_with(prefix(&joined(server, ""), STEM_MAX)));
    candidates.min_by_key(|server| (Reverse(server.len()), **server)).copied()
}

fn prefix(ascii: &str, len_max: usize) -> &str {
    &ascii[..ascii.len().min(len_max)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_providers_accept_are_those_of_the_first_release() {
        let (long, servers) = ("é".repeat(200), ["mail", "wiki", "wiki-2"]);
        let names = of("wiki", &["search.pages", "search_pages", &long, &format!("{long}x")], &servers);
        assert_eq!(names[..2], ["wiki__search_pages", "wiki__search_pages_2"]);
        assert_eq!(names[2..], [format!("wiki{}", "_".repeat(60)), format!("wiki{}_2", "_".repeat(54))]);
    }

    #[test]
    fn names_of_different_servers_differ_and_are_accepted() {
        let (one, two) = (format!("{}1", "s".repeat(63)), format!("{}2", "s".repeat(63)));
        let (servers, tools) = (["1password", "a", "a_", "a__b", &one, &two], ["c", "_c", "b__c", "b.c", "b_c"]);
        let names: BTreeSet<String> = servers.iter().flat_map(|server| of(server, &tools, &servers)).collect();
        assert_eq!(names.len(), servers.len() * tools.len(), "{names:?}");
        assert!(names.contains("_1password__c") && names.contains("a__c"), "{names:?}");
        assert!(names.iter().all(|name| name.len() <= NAME_MAX && !name.starts_with(|c: char| c.is_ascii_digit())));
    }
}
