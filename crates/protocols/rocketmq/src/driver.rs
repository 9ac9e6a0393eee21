//! What every node runs for RocketMQ, with a node's rights, also if it has no listener.

pub(crate) mod halves;
pub(crate) mod rpc;
pub(crate) mod serving;
pub(crate) mod trace;
