//! How a delivery gets into an inbox, and how seats ask each other.

pub mod channels;
pub mod notes;
pub mod post;
