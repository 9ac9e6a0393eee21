//! What every node runs for notices, with a node's permissions: the ledgers that it leads, and a
//! sender for each channel.

pub(crate) mod client;
pub(crate) mod inspect;
pub(crate) mod sender;
pub(crate) mod shards;
