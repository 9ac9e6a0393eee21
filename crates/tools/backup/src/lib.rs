//! Copies a running cluster to a bucket, and restores all of it or single topics
//! (docs/design/backups.md).
//!
//! The records are in the objects of tiered storage, in folders of their own. A [`Backup`] names
//! the manifest of each partition, and has the metadata. It is stored last, so an interrupted run
//! leaves no backup, but the next one uses its objects.

mod access;
mod copy;
mod create;
mod error;
mod index;
mod lock;
mod progress;
mod prune;
mod reader;
mod restore;
mod secrets;
mod selection;
mod snapshot;
mod source;
mod topics;

pub use access::without_tokens;
pub use create::{Options, create};
pub use error::BackupError;
pub use index::{Backup, SavedPartition};
pub use lock::with_restore_lock;
pub use progress::Progress;
pub use prune::{BackupRetention, PruneReport, prune};
pub use reader::OnLostObject;
pub use restore::{restore_log, verify_partition};
pub use selection::TopicSelection;
pub use topics::{PlannedPartition, PlannedTopic, RestorePlan, RestoreRequest, TopicOptions};
