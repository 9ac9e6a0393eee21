//! What every node runs for MQTT, with a node's permissions, also if it has no listener.
//!
//! Each node follows a mapped partition once, and passes its records to the inboxes of the sessions
//! whose filters select them. The session driver serves the shards of `__mqtt_state` that this node
//! leads.

pub(crate) mod client;
mod cluster_changes;
pub(crate) mod exchange;
pub(crate) mod fanout;
mod hidden;
pub(crate) mod inbox;
pub(crate) mod inspect;
pub(crate) mod lease;
mod leasing;
pub(crate) mod leaving;
pub(crate) mod mapping;
mod retained_room;
mod rpc;
mod scan;
pub(crate) mod serving;
pub(crate) mod session_driver;
mod shards;
pub(crate) mod sharing;
mod turn_table;
mod turns;
mod wills;
