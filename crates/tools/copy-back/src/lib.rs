//! Sends what has happened since a mirror's promotion back to the former source, which is the
//! *target* here.
//!
//! The records get other offsets at the target. Each copy has a header with its local offset, so
//! the target's log shows where a second run resumes, and which offset each group gets. The target
//! may compact or delete those copies later, so a local consumer group also stores how far the copy
//! went.
//!
//! A run opens a [`ClusterPair`], shows a [`CopyPlan`], and calls [`execute`] inside
//! [`with_lease`].

mod clusters;
mod deletions;
mod error;
mod groups;
mod lease;
mod offset_map;
mod plan;
mod sending;

pub use self::clusters::ClusterPair;
pub use self::error::CopyBackError;
pub use self::lease::with_lease;
pub use self::plan::{CopyOutcome, CopyPlan, execute};
