//! The report of a run: its format, its judgement, and its forms for people.

pub(crate) mod compare;
pub mod environment;
pub(crate) mod hgrm;
pub(crate) mod history;
pub(crate) mod hlog;
pub(crate) mod junit;
pub(crate) mod page;
pub mod report;
pub mod slo;
pub(crate) mod table;
pub mod trend;
