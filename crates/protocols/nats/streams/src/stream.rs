//! A stream at its leader. `state` has the type, and the other files what it does.

pub(crate) mod admission;
pub(crate) mod consuming;
mod expiry;
pub(crate) mod finding;
mod inspection;
mod lifetimes;
pub(crate) mod management;
mod managing_consumers;
mod released;
pub(crate) mod replay;
mod staging;
pub(crate) mod state;
mod summaries;
mod summarizing;
