//! The Kafka front end: listeners, connections, one handler file per API.
//!
//! This crate translates between `wire`, which has the messages, and `broker`, which carries out
//! the operations. The path of a request: [`listener`](Server) accepts the connection, `admission`
//! runs TLS and SASL, `connection` reads frames, `dispatch` decodes them, `table` checks
//! permissions, a handler calls the broker, and `output` sends the response.

mod admission;
mod authorizer;
mod connection;
mod dispatch;
mod errors;
mod fetch_sessions;
mod follower_stream;
mod handlers;
mod input;
mod listener;
mod logout_cleanup;
mod new_producers;
mod output;
mod pipes;
mod reply;
mod request_context;
mod server_state;
mod session;
mod share_sessions;
mod startup_server;
mod table;

pub use listener::Server;
pub use startup_server::StartupServer;
