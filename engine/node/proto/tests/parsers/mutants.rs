//! Inputs for a check: its seeds, changed in a few places. A seed is one line, with `\n`, `\r`, `\\` and `\xff` as escapes.

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};

/// Runs a check on each seed, and on `cases` changed ones.
pub(crate) fn run(seeds: &str, cases: u32, check: impl Fn(&[u8])) {
    let seeds: Vec<Vec<u8>> = seeds.lines().map(unescaped).collect();
    seeds.iter().for_each(|seed| check(seed));
    let piece = (select(seeds.clone()), any::<Index>(), 0..12_usize)
        .prop_map(|(seed, at, length)| seed[at.index(seed.len())..].iter().copied().take(length).collect());
    let put = prop_oneof![piece, prop::collection::vec(any::<u8>(), 0..3), "[0-9]{1,3}".prop_map(String::into_bytes)];
    let edits = prop::collection::vec((any::<Index>(), 0..4_usize, put), 1..3);
    let mutants = (select(seeds), edits).prop_map(|(mut bytes, edits)| {
        for (at, cut, put) in edits {
            let at = at.index(bytes.len() + 1);
            bytes.splice(at..bytes.len().min(at + cut), put);
        }
        bytes
    });
    let mut runner = TestRunner::new(Config { cases, failure_persistence: None, ..Config::default() });
    let checked = runner.run(&mutants, |bytes| {
        check(&bytes);
        Ok(())
    });
    checked.unwrap_or_else(|failure| panic!("{failure}"));
}

fn unescaped(line: &str) -> Vec<u8> {
    let mut bytes = line.bytes();
    std::iter::from_fn(|| match bytes.next()? {
        b'\\' => match bytes.next()? {
            b'n' => Some(b'\n'),
            b'r' => Some(b'\r'),
            b'x' => Some(u8::from_str_radix(&String::from_utf8_lossy(&[bytes.next()?, bytes.next()?]), 16).unwrap()),
            other => Some(other),
        },
        byte => Some(byte),
    })
    .collect()
}
