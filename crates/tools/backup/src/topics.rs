//! Restores topics into a running cluster.
//!
//! Each becomes a topic of a paused mirror that has no source, so it is read-only and takes batches with their offsets. The command
//! fills it, and sets the positions of its groups. A forced promotion then opens it. All state is in the cluster, so the same
//! command goes on after an interruption.

mod fill;
mod node;
mod plan;
mod positions;
mod until;

pub use self::node::RestoreRequest;
pub use self::plan::{Plan, PlannedPartition, PlannedTopic, TopicOptions};
