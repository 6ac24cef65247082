//! The row as a constant, since the example is not part of the real table.

use coordproto::slot::{BucketAge, OnUnknown, RemovedBy, Slot, days};

pub(crate) const GREETINGS: Slot = Slot {
    about: "Which newcomers were greeted",
    name: "greetings",
    age: BucketAge::Fixed(days(30)),
    because: "a node is a newcomer for 30 days at most",
    removed_by: RemovedBy::Age,
    on_unknown: OnUnknown::Closed("no node says hello"),
};
