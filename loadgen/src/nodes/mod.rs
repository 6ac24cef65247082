//! What the scenarios with real nodes share: their messages, provider and tool, and the accounts of those.

pub(crate) mod account;
pub(crate) mod calls;
pub(crate) mod in_process;
pub(crate) mod load;
pub(crate) mod logs;
pub(crate) mod node;
pub(crate) mod provider;
pub(crate) mod tool;
