//! Property tests of the parsers. Each file of `checks/` takes any bytes, and `tests/fuzz` gives it those of libFuzzer too.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

#[path = "checks/broker.rs"]
mod broker;
#[path = "checks/index.rs"]
mod index;
#[path = "checks/input.rs"]
mod input;
#[path = "checks/json.rs"]
mod json;
#[path = "checks/keys.rs"]
mod keys;
mod mutants;
#[path = "checks/provider.rs"]
mod provider;
mod spellings;
#[path = "checks/templates.rs"]
mod templates;

#[test]
fn keys_have_one_spelling() {
    mutants::run(include_str!("seeds/keys.txt"), 500, keys::check);
}

#[test]
fn templates_resolve_as_a_plain_reader_does() {
    mutants::run(include_str!("seeds/templates.txt"), 2_000, templates::check);
}

#[test]
fn broker_replies_read_as_serde_json_does() {
    mutants::run(include_str!("seeds/broker.txt"), 4_000, broker::check);
}

#[test]
fn index_reads_as_serde_json_does() {
    mutants::run(include_str!("seeds/index.txt"), 2_000, index::check);
}

#[test]
fn provider_replies_can_be_stored_and_sent_back() {
    mutants::run(include_str!("seeds/provider.txt"), 2_000, provider::check);
}

#[test]
fn input_is_read_whole_or_refused() {
    mutants::run(include_str!("seeds/input.txt"), 4_000, input::check);
}
