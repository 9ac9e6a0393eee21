//! The Kafka front end: listeners, connections, one handler file per API.
//!
//! This crate translates between `wire`, which has the messages, and `broker`, which carries out the
//! operations. The path of a request: [`listener`](Server) accepts the connection, `admission` runs TLS and
//! the login, `connection` reads frames, `dispatch` decodes them, `table` checks permissions, a handler calls the
//! broker, and `output` sends the reply.

mod admission;
mod answer;
mod call;
mod connection;
mod dispatch;
mod errors;
mod fetch_sessions;
mod follower_stream;
mod handlers;
mod holdings;
mod input;
mod listener;
mod new_producers;
mod output;
mod pipes;
mod rights;
mod session;
mod share_sessions;
mod shared;
mod startup_server;
mod table;

pub use listener::Server;
pub use startup_server::StartupServer;
