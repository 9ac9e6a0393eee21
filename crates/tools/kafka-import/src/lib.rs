//! Copies the data of a stopped Kafka broker into a new data directory.
//!
//! It reads Kafka's metadata (`kraft`), finds and checks the partitions in the log directories
//! (`source`), and writes their copies (`target`). It never changes the source.
//!
//! Not imported: access control, credentials, quotas, the states of transactions and share groups,
//! and records that exist only on other brokers or in tiered storage.

mod error;
mod kraft;
mod source;
mod target;

pub use self::error::ImportError;
pub use self::source::{ImportPlan, Partition, Topic, plan_import};
pub use self::target::{copy_partitions, metadata_operations};
