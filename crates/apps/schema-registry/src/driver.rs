//! What every node runs for the registry, with a node's permissions. The leader of `__schemas` only
//! decides and stores.

pub(crate) mod client;
pub(crate) mod shard;
