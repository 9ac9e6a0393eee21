//! The RocketMQ 5 front end: gRPC calls, translated to operations of the gateway.
//!
//! Every node answers every call. A handler checks the request, and asks the caller's agent.
//!
//! Invariant: nothing here is durable. Handles and transaction ids name places in the log, so a client can go on
//! at any other node. docs/design/rocketmq.md has the reasons.

mod authority;
mod call;
mod checks;
mod dispatch;
mod executor;
mod grpc;
mod handlers;
mod handles;
mod limits;
mod listener;
mod login;
mod message;
mod proto;
mod sessions;
mod status;

pub use listener::Server;
