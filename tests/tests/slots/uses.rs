//! Which records of each slot a node uses. The page of the slots prints it, and a test compares it with the node's code.

use coordproto::slot::{SLOTS, Slot};

use crate::tidy::tree;

/// What a node stores in a slot, and a piece of its code that does so.
const NODE: &[(&str, &str, &str)] = &[
    ("leases", "its seats and its presence", "fleet.announce("),
    ("duties", "its duties, and the leases of HTTP clients", "store.acquire("),
    ("epochs", "the fencing tokens of all leases, and placement hints", "store.acquire("),
    ("config", "the pointer, the bodies, trials, and the starts of schedules", ".config()"),
    ("status", "the result of its last apply", ".record_apply(node"),
    ("ledger", "the outcomes of deliveries, and the ids of charges over HTTP", ".ledger()"),
    ("claims", "the webhooks that it has seen", ".deliveries()"),
    ("rate", "how often a capped seat was woken", ".rate()"),
    ("cooldowns", "the API keys that a provider refuses", ".cooldowns()"),
    ("budgets", "the tokens of turns and of HTTP clients", ".budgets()"),
    ("channels", "the asks between seats", ".channels()"),
    ("fires", "the due times of schedules", ".fires()"),
    ("secrets", "the company's secrets", ".secrets()"),
    ("integrations", "the status of each integration", ".registrations()"),
    ("mailboxes", "the seats that left the company", ".mailboxes()"),
    ("follows", "the Slack threads that a seat follows", ".follows()"),
    ("custody", "the keeper of each batch of events", ".custody()"),
    ("objects", "the fleet's keys, the marker of a restore, and the time of the last backup", ".keys()"),
    ("positions", "the paused seats", ".pauses()"),
    ("inbox", "deliveries, webhooks, journals and dead letters", ".inbox()"),
    ("histories", "the conversations of seats", ".histories()"),
    ("changes", "the recent changes, and the crash brake", ".brakes()"),
];

/// What no node uses in a slot. The slot's name is also that of the family's module.
const LIBRARY: &[(&str, &str)] = &[
    ("rebases", "rebases"),
    ("sandbox_runs", "sandbox runs"),
    ("objects", "the object store's backend, and its collector's report"),
    ("positions", "the state log's positions, holds, floors and operations"),
];

/// What a node stores in the slot, and what only the library has.
pub(super) fn of(slot: &Slot) -> (Option<&'static str>, Option<&'static str>) {
    let node = NODE.iter().find(|(name, ..)| *name == slot.name).map(|(_, what, _)| *what);
    (node, LIBRARY.iter().find(|(name, _)| *name == slot.name).map(|(_, what)| *what))
}

#[test]
fn page_of_the_slots_says_what_the_nodes_code_uses() {
    let files = tree::files(&[".rs"]).into_iter();
    let node = files.filter(|file| file.path.starts_with("engine/node/") && !file.path.contains("/tests"));
    let code: String =
        node.flat_map(|file| file.text.split("#[cfg(test)]\nmod tests {").next().map(str::to_owned)).collect();
    for slot in SLOTS {
        assert_ne!(of(slot), (None, None), "add {} to NODE or LIBRARY", slot.name);
    }
    for (slot, _, piece) in NODE {
        assert!(code.contains(piece), "no node uses {slot} any more: its code lacks {piece}");
    }
    for (slot, _) in LIBRARY {
        for piece in [format!("engine::slots::{slot}"), format!(".{slot}()")] {
            assert!(!code.contains(&piece), "a node uses {slot} now: its code has {piece}");
        }
    }
}
