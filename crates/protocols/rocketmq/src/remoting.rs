//! The Remoting protocol of RocketMQ's classic clients. One port is their name server and their broker.
//!
//! A connection splits its input into frames, checks their signatures, and runs each request in one of three ways: sends wait in the
//! *lane* of their queue, which keeps their order, requests about groups run one at a time, and all others run concurrently.
//!
//! Invariant: nothing here is durable. docs/design/rocketmq-remoting.md has the reasons.

mod call;
mod client;
mod connection;
mod directory;
mod dispatch;
mod frame;
mod handlers;
mod incoming;
mod kept;
mod lanes;
mod limits;
mod linger;
mod outgoing;
mod read_ahead;
mod refusal;
mod server;
mod signature;
#[cfg(test)]
mod tests;
mod wire;

pub use server::RemotingServer;
