//! The Remoting protocol of RocketMQ's classic clients. One port is their name server and their
//! broker.
//!
//! A connection splits its input into frames, checks their signatures, and runs each request in one
//! of three ways: sends wait in the send queue of their partition, which keeps their order,
//! requests about groups run one at a time, and all others run concurrently.
//!
//! Invariant: nothing here is durable. docs/design/rocketmq-remoting.md has the reasons.

mod call;
mod client;
mod connection;
mod dispatch;
mod error;
mod frame;
mod handlers;
mod incoming;
mod limits;
mod linger;
mod notifications;
mod outgoing;
mod read_ahead;
mod request_code;
mod send_queues;
mod server;
mod signature;
mod system_headers;
#[cfg(test)]
mod tests;
mod wire;

pub use server::RemotingServer;
