//! The text of both pages.

use std::fmt::Write as _;

use coordproto::slot::{BucketAge, OnUnknown, RemovedBy, RetentionSettings, SLOTS, Slot, spoken};

use super::example::GREETINGS;
use crate::tidy::tree;

const HEAD: &str = "# The slots

<!-- Written from the table in coordproto/src/slot.rs by a test. Not by hand. -->

Every bucket of a fleet, from the table in `coordproto/src/slot.rs`. The bucket of a slot is `crewlet_<slot>`, with the
default prefix, and its stream `KV_crewlet_<slot>`. After a change of the table, write this page anew:

```
";

const AGES: &str = "```

A node opens all buckets at boot, or does not start (`engine/src/slots/buckets.rs`). The age of an existing bucket stays in
force, and the node logs a difference. It refuses a bucket with too few replicas. To add one, see
[adding a family](../../tests/tests/slots/example/README.md).

## What they hold, and for how long

The first node sets the age of a bucket. The default is in brackets.

| slot | what it answers | age | why |
| --- | --- | --- | --- |
";

const REMOVAL: &str = "
## Who removes, and what is safe without an answer

The engine erases a removal marker after two minutes. If its process ended before, the bucket's age or the sweep removes the
marker. The last column has the safe default for an unknown answer. Callers get it with `or_safe_default`:

- *closed*: the action does not happen.
- *open*: the action happens.
- *holds*: the last known answer stays in force.
- *unknown*: the caller returns unknown too, and retries.

| slot | removed by | markers | where there is no answer |
| --- | --- | --- | --- |
";

const USES: &str = "
## What a node stores

Rebases, sandbox runs, objects and the state log's positions serve subsystems that no node has. They are for programs that use
[the library](../../engine/README.md). A node opens their buckets, and a backup copies their records.

| slot | a node stores | only the library has |
| --- | --- | --- |
";

fn age(slot: &Slot) -> String {
    match (&slot.age, slot.age.of(&RetentionSettings::default())) {
        (BucketAge::LeaseTtl | BucketAge::RateWindows(_) | BucketAge::ReconcileIntervals(_), Some(age)) => {
            format!("{} ({})", slot.age, spoken(age))
        }
        _ => slot.age.to_string(),
    }
}

fn removed_by(slot: &Slot) -> String {
    match (slot.removed_by, &slot.age) {
        (RemovedBy::Age, _) => "its age".to_owned(),
        (RemovedBy::Nothing, _) => "never removed".to_owned(),
        (RemovedBy::Operations(who), BucketAge::None) => who.to_owned(),
        (RemovedBy::Operations(who), _) => format!("{who}; else its age"),
    }
}

fn markers(slot: &Slot) -> &'static str {
    match (slot.is_swept(), &slot.removed_by) {
        (true, _) => "swept",
        (false, RemovedBy::Operations(_)) => "go with the age",
        (false, _) => "none",
    }
}

fn on_unknown(slot: &Slot) -> String {
    match slot.on_unknown {
        OnUnknown::Closed(then) => format!("*closed*: {then}"),
        OnUnknown::Open(then) => format!("*open*: {then}"),
        OnUnknown::Holds(then) => format!("*holds*: {then}"),
        OnUnknown::Unknown(then) => format!("*unknown*: {then}"),
    }
}

pub(super) fn slots() -> String {
    let mut page = format!("{HEAD}{}\n{AGES}", super::REWRITE);
    let mut row = |row: String| writeln!(page, "{row}").expect("a string takes everything");
    for slot in SLOTS {
        row(format!("| `{}` | {} | {} | {} |", slot.name, slot.about, age(slot), slot.because));
    }
    row(REMOVAL.trim_end().to_owned());
    for slot in SLOTS {
        row(format!("| `{}` | {} | {} | {} |", slot.name, removed_by(slot), markers(slot), on_unknown(slot)));
    }
    row(USES.trim_end().to_owned());
    for slot in SLOTS {
        let (node, library) = super::uses::of(slot);
        row(format!("| `{}` | {} | {} |", slot.name, node.unwrap_or("nothing"), library.unwrap_or("–")));
    }
    page
}

/// The page about a new family, with every Rust block replaced by the tested code.
pub(super) fn adding(page: &str) -> String {
    let mut shown = [record(), row(), family(), case()].into_iter();
    let mut out = String::new();
    let mut inside = false;
    for line in page.lines() {
        if line == "```rust" {
            inside = true;
            let code = shown.next().expect("the page shows four pieces");
            write!(out, "```rust\n{code}").expect("a string takes everything");
        } else if line == "```" && inside {
            inside = false;
            out.push_str("```\n");
        } else if !inside {
            out.push_str(line);
            out.push('\n');
        }
    }
    assert!(shown.next().is_none(), "the page shows four pieces");
    out
}

/// An example file as it would appear in a package, with names replaced according to `moved`.
fn example(name: &str, moved: &[(&str, &str)]) -> String {
    let mut text = tree::read(&format!("tests/tests/slots/example/{name}.rs"));
    for (from, to) in moved {
        text = text.replace(from, to);
    }
    // Import order: standard library, other packages, this one.
    let (imports, rest): (Vec<&str>, Vec<&str>) = text.lines().partition(|line| line.starts_with("use "));
    let mut groups: [Vec<&str>; 3] = Default::default();
    for import in imports {
        let group =
            if import.starts_with("use std::") { 0 } else { 1 + usize::from(import.starts_with("use crate::")) };
        groups[group].push(import);
    }
    let blocks = groups.into_iter().filter(|group| !group.is_empty()).map(|mut group| {
        group.sort_unstable();
        group.join("\n")
    });
    let imports = blocks.collect::<Vec<String>>().join("\n\n");
    let (head, body) = (rest.iter().take_while(|line| line.starts_with("//!")), rest.iter());
    let body: Vec<&str> = body.copied().skip_while(|line| line.starts_with("//!") || line.is_empty()).collect();
    let head: Vec<&str> = head.copied().collect();
    format!("{}\n\n{imports}\n\n{}\n", head.join("\n"), body.join("\n"))
}

fn record() -> String {
    example("greeting", &[("use coordproto::", "use crate::"), ("use super::GREETINGS", "use crate::slot::GREETINGS")])
}

fn family() -> String {
    let moved = [("use super::greeting::", "use coordproto::record::greeting::"), ("use engine::", "use crate::")];
    example("greetings", &moved)
}

fn case() -> String {
    let moved = [
        ("use super::greeting::", "use coordproto::record::greeting::"),
        ("use super::greetings::", "use engine::slots::greetings::"),
        ("use tests::", "use crate::"),
    ];
    example("cases", &moved)
}

/// The row as the table would have it, from the example's constant, which has the same field order.
fn row() -> String {
    let text = tree::read("tests/tests/slots/example/row.rs");
    let fields = text.split("Slot {\n").nth(1).and_then(|rest| rest.split("};").next()).expect("the constant");
    let mut lines = fields.lines();
    let about =
        lines.next().and_then(|line| line.trim().strip_prefix("about: ")).expect("it says what it is about first");
    let about = about.trim_end_matches(',');
    assert_eq!(about.trim_matches('"'), GREETINGS.about);
    let fields: String = lines.map(|line| format!("    {line}\n")).collect();
    format!("    GREETINGS: {about} {{\n{fields}    }}\n")
}
