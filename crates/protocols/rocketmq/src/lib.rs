//! The RocketMQ front end: gRPC calls, translated to operations of the gateway. `remoting` does the same for classic clients.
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
mod guests;
mod handlers;
mod handles;
mod limits;
mod listener;
mod login;
mod message;
mod names;
mod proto;
mod remoting;
mod sessions;
mod status;
mod unsent;

pub use listener::Server;
pub use remoting::RemotingServer;
