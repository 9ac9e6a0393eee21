//! Copies a running cluster to a bucket, checks such a copy, and writes its logs again (docs/design/tiers.md).
//!
//! The records are in the objects of tiered storage, in folders of their own. A [`Backup`] names the manifest of each
//! partition, and has the metadata. It is stored last, so an interrupted run leaves no backup.

mod copy;
mod create;
mod error;
mod index;
mod restore;
mod secrets;
mod source;

pub use create::{Options, create};
pub use error::BackupError;
pub use index::{Backup, Saved};
pub use restore::{verify, write_log};
