//! Typed fields: the tables and the message properties of AMQP 0-9-1, as views over bytes.
//!
//! Exchanges, queues and dead letters are defined in these terms, whichever protocol a client
//! speaks. The type letters are RabbitMQ's, not the standard's.
//!
//! Invariant: nothing is allocated by a declared length, and a [`Table`] was checked to its full
//! depth.

mod properties;
mod reader;
mod table;

pub use properties::Properties;
pub use reader::{Malformed, Reader, put_long_string, put_short_string};
pub use table::{Array, Table, TableBuilder, Value};

#[cfg(test)]
mod tests;
