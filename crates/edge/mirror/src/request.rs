//! What the command line and another cluster can ask of a node.

use metadata::mirrors::Choice;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::copy_back::Claim;

/// A request about the mirror with a name. All changes respond with its [`Status`], unless they say
/// otherwise.
#[derive(Debug, Serialize, Deserialize)]
pub enum MirrorRequest {
    /// Responds with a list that has the status of one mirror, or of all.
    Status(Option<String>),
    /// Creates a mirror, given its name, the name of its source, and what it copies.
    Create(String, String, Choice),
    /// Replaces the choice of what the mirror copies.
    Choose(String, Choice),
    /// Stops all copying, and a promotion that has opened nothing.
    Pause(String),
    /// Resumes copying. With `true`, stopped partitions leave out what the source has deleted.
    Resume(String, bool),
    /// Begins the promotion. With `true`, it needs no source.
    Promote(String, bool),
    /// Deletes the mirror. Responds with nothing.
    Delete(String),
    /// Makes this cluster a mirror of the one that has promoted its topics, which this source
    /// names. With `false`, it changes nothing. Responds with each topic and partition, and the
    /// offset from which on its records are quarantined.
    Reverse(String, String, bool),
    /// Responds with what the former source with this cluster id needs for a `Reverse`.
    Promoted(String),
    /// The topics that belong to queues, which a mirror leaves out.
    QueueTopics,
    /// The name of the mirror that keeps this topic read-only, if one does.
    Of(String),
    /// Responds with each [`Check`](crate::Check) that a person should read before a promotion.
    Checklist(String),
    /// Responds with the [`Promotion`] of a promoted mirror.
    Promotion(String),
    /// Responds whether the run of `copy-back` has the lease.
    Claim(Claim),
}

/// Where a promoted mirror has stopped copying.
#[derive(Debug, Serialize, Deserialize)]
pub struct Promotion {
    /// The id of its source.
    pub cluster_id: String,
    /// What it has copied.
    pub choice: Choice,
    /// Sorted by name.
    pub topics: Vec<PromotedTopic>,
}

/// One topic of a [`Promotion`].
#[derive(Debug, Serialize, Deserialize)]
pub struct PromotedTopic {
    /// Its name in both clusters.
    pub name: String,
    /// Its id at the source. Nil if that has no ids.
    pub source_id: Uuid,
    /// For each partition, the offset below which both clusters have the same records.
    pub ends: Vec<i64>,
}
