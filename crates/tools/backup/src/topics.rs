//! Restores topics into a running cluster.
//!
//! Each restored topic belongs to a paused mirror that has no source, so it is read-only and
//! accepts batches with their offsets. The command fills it, and sets the committed offsets of its
//! groups. A forced promotion then opens it for writing. All state is in the cluster, so the same
//! command resumes after an interruption.

mod execute;
mod node;
mod plan;
mod positions;
mod until;

pub use self::node::RestoreRequest;
pub use self::plan::{PlannedPartition, PlannedTopic, RestorePlan, TopicOptions};
