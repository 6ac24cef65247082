//! The example family of `tests/tests/slots/example/README.md`. That page quotes these files, which are built and run.

pub(super) mod cases;
mod greeting;
mod greetings;
mod row;

pub(super) use row::GREETINGS;
