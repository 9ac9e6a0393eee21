//! What a client of AMQP 0-9-1, AMQP 1.0 or STOMP does in its virtual host, with its own
//! permissions.
//!
//! A publisher routes on its own node. A receiver follows the dispatchers of its queues through
//! failovers. A commit stores the messages of a transaction in all their queues or in none. The
//! texts of errors are RabbitMQ's, because programs match on them.

mod authorization;
pub mod commit;
pub mod connection;
pub mod publisher;
pub mod receiver;
mod routing_keys;
mod user_limits;
