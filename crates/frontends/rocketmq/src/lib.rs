//! The RocketMQ 5 front end: gRPC calls, translated to operations of the broker.
//!
//! Every node answers every call. A handler checks the request and the caller's rights, and turns it into a task.
//! The node that leads the partition performs the task; `relay` carries it there.
//!
//! Invariant: nothing here is durable. Handles and transaction ids name places in the log, so a client can go on
//! at any other node. docs/design/rocketmq.md has the reasons.

mod authority;
mod call;
mod checks;
mod dispatch;
mod executor;
mod filter;
mod gather;
mod grpc;
mod handlers;
mod handles;
mod limits;
mod listener;
mod login;
mod message;
mod proto;
mod relay;
mod sessions;
mod status;
mod tasks;
mod trace;

pub use listener::Server;
pub use message::{ID_HEADER, KEY_HEADER, TAG_HEADER, derived_id};
pub use trace::TRACE_TOPIC;
