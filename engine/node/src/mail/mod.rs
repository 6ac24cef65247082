//! How a delivery gets into an inbox, and how seats ask each other.

pub(crate) mod channels;
pub(crate) mod notes;
pub(crate) mod post;
