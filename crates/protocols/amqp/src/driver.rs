//! What every node runs for its queues, with a node's rights, also if it has no listener.
//!
//! At the leader of each partition, a dispatcher dispatches the records. A round appends the copies of some messages to their queues.
//! Each node also lists its `clients` and counts their `traffic`. The `census` adds those up for limits and monitors.

pub(crate) mod census;
pub(crate) mod clients;
pub(crate) mod dead_letters;
pub(crate) mod delays;
pub(crate) mod denials;
mod dispatcher;
pub(crate) mod inspect;
pub(crate) mod round;
pub(crate) mod routing;
pub(crate) mod rpc;
mod serving;
pub(crate) mod slots;
pub(crate) mod traffic;
