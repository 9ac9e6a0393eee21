//! Publishes the rows of an outbox table in PostgreSQL, as a client of the cluster.
//!
//! A trigger copies each new row to a queue table when its transaction commits. The relay empties
//! that table in *rounds*: each reads some rows, sends them to the broker, and deletes them. A row
//! is *held* if it, or an older row of its key, was refused. `docs/design/outbox.md` says why no
//! row is missed or stored twice.
//!
//! Deliberately absent: logical replication, and any state outside the database.

mod address;
mod database;
mod error;
mod limits;
mod metrics;
mod options;
mod planner;
mod queue;
mod relay;
mod schema;
mod sending;
mod setup;
mod status;

pub use address::DatabaseAddress;
pub use database::Database;
pub use error::OutboxError;
pub use options::Options;
pub use relay::run;
pub use schema::OutboxTable;
pub use setup::{Columns, InstalledOutbox, Setup};
pub use status::{RejectedRow, Status};
