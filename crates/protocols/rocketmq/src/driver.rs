//! What every node runs for RocketMQ, even if it has no listener. It acts with the node's
//! permissions, not a client's.

pub(crate) mod rpc;
pub(crate) mod serving;
pub(crate) mod trace;
pub(crate) mod transaction_checks;
