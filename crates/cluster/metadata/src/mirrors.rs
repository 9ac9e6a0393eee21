//! What the metadata knows of mirrors: what each copies, and how far each partition is on its way
//! to promotion.
//!
//! Addresses and credentials are not here. docs/design/mirrors.md has the reasons.
//!
//! Invariant: the leader epoch of a mirrored partition is above those of its batches.

use std::collections::{BTreeMap, BTreeSet};

use access::Acl;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::TopicId;
use crate::new_topic::NewTopic;
use crate::placement_control::PartitionAtEpoch;

/// Copies topics of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// The name of the file with the source's address and credentials.
    pub source: String,
    /// The id of the source cluster.
    pub cluster_id: String,
    /// What it copies.
    pub choice: Choice,
    /// Its stage on the way to promotion.
    pub stage: MirrorStage,
    /// The ACLs that it has added. It removes no others.
    pub acls: BTreeSet<Acl>,
}

impl Mirror {
    /// Whether `walser backup restore` fills its topics. It then has no source, and `cluster_id`
    /// has the options of that command.
    #[must_use]
    pub fn is_restore(&self) -> bool {
        self.source.is_empty()
    }
}

/// What a mirror copies, and how fast.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    /// Patterns of topics.
    pub topics: Vec<String>,
    /// Patterns of topics that are left out.
    pub excluded: Vec<String>,
    /// Patterns of groups.
    pub groups: Vec<String>,
    /// Patterns of groups that are left out.
    pub excluded_groups: Vec<String>,
    /// Whether ACLs are copied.
    pub acls: bool,
    /// Whether schemas are copied.
    pub schemas: bool,
    /// The most bytes that one node copies in a second.
    pub rate: Option<u64>,
}

/// Whether a pattern matches the whole name. `*` stands for any text.
#[must_use]
pub fn matches_glob(pattern: &str, name: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, tail) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name
        .strip_prefix(head)
        .and_then(|suffix| suffix.strip_suffix(tail));

    // Each text between two `*` must occur after the one before it.
    let mut parts = middle.split('*');
    inner
        .and_then(|inner| {
            parts.try_fold(inner, |remaining, part| Some(remaining.split_once(part)?.1))
        })
        .is_some()
}

/// The states of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MirrorStage {
    /// It follows its source.
    Copying,
    /// It asks its source for nothing.
    Paused,
    /// Each partition is sealed once it has all records of the source. The promotion can still be
    /// cancelled.
    Promoting,
    /// Each partition ends where it is, and then takes writes.
    Opening,
    /// All partitions take writes.
    Promoted,
}

/// A topic that is or was copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredTopic {
    /// The name of its mirror.
    pub mirror: String,
    /// Its id at the source. Nil if that has no ids.
    pub source_id: Uuid,
    /// Its settings at the source, when they were last read. Only changes are copied, so an
    /// operator can set other values here.
    pub settings: BTreeMap<String, String>,
    /// The keys of `settings` that are not applied here until an operator acts.
    pub pending_keys: BTreeSet<String>,
}

impl MirroredTopic {
    /// Whether the source's topic with this name and the id `id` is the one that was copied, and
    /// not a later one of the same name.
    #[must_use]
    pub fn is_copy_of(&self, id: Uuid) -> bool {
        self.source_id.is_nil() || self.source_id == id
    }
}

/// A partition that is or was copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredPartition {
    /// Its phase on the way to promotion.
    pub phase: MirrorPhase,
    /// The offset at which the copy has begun. A leader whose log ends earlier continues there.
    pub start: i64,
    /// The copy has all records that the source had at this time. It is updated regularly only for
    /// compacted topics, and once when a log is emptied.
    pub synced_ms: i64,
    /// The leader epoch in which `synced_ms` was set. A later loss of records makes that time void.
    pub synced_epoch: i32,
    /// The source's log end offset at the last seal.
    pub source_end: i64,
}

/// The states of a mirrored partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorPhase {
    /// It follows its source.
    Copying,
    /// It follows its source, and an operator has accepted the gap where the source has deleted the
    /// next records.
    Skipping,
    /// Its leader quarantines the records from this offset on. The partition then follows its
    /// former mirror.
    Cutting(i64),
    /// It no longer fits its source, for this reason.
    Stopped(String),
    /// It copies nothing more.
    Sealed(Seal),
    /// It takes writes.
    Open(Seal),
}

/// Where the copied records of a partition end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// The offset after them.
    pub end: i64,
    /// The end of the source, as far as it was known.
    pub source_end: i64,
    /// No later batch has a lower leader epoch.
    pub epoch: i32,
}

impl MirroredPartition {
    /// Whether only the mirror writes to it.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        !matches!(self.phase, MirrorPhase::Open(_))
    }
}

/// An operation on mirrors. The order of the variants is part of the messages between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorOperation {
    /// A change of the mirror with this name.
    Change(String, MirrorChange),
    /// Steps of partitions. One whose epoch or phase has passed is left out.
    Steps(Vec<(PartitionAtEpoch, MirrorStep)>),
}

/// A change of a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorChange {
    /// Creates the mirror. The listed topics of this cluster were copied to its source and promoted
    /// there, and follow it from now on.
    Create(Box<Mirror>, Vec<Reversal>),
    /// Changes what the mirror copies.
    SetSelection(Choice),
    /// It copies again from the cluster with this id, also in stopped partitions.
    Resume {
        /// The id.
        cluster_id: String,
        /// Whether stopped partitions may leave out what the source has deleted.
        accepts_gaps: bool,
    },
    /// It enters this stage.
    EnterStage(MirrorStage),
    /// Ends the wait of a promotion, so that the partitions open for writes. Refused unless all are
    /// still sealed in these leader epochs.
    OpenForWrites(Vec<PartitionAtEpoch>),
    /// Deletes the mirror. Its topics stay.
    Delete,
    /// It creates a topic, or adds partitions to it.
    AdoptTopic(Box<Adoption>),
    /// Records a topic's settings at the source, and the keys among them that wait for an operator.
    /// The others have been applied.
    SetTopicSettings(TopicId, BTreeMap<String, String>, BTreeSet<String>),
    /// Makes the copied ACLs equal to these, which the source has.
    SetAcls(BTreeSet<Acl>),
}

/// A topic of the source that a mirror creates or grows here.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// How to create it here.
    pub topic: NewTopic,
    /// See [`MirroredTopic`].
    pub source_id: Uuid,
    /// See [`MirroredTopic`].
    pub settings: BTreeMap<String, String>,
    /// The log start offset and the leader epoch of each partition at the source.
    pub partitions: Vec<(i64, i32)>,
}

/// A promoted topic, as its former source needs to know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reversal {
    /// Its id at the former source.
    pub topic: TopicId,
    /// Its id in the cluster that has promoted it.
    pub promoted_id: Uuid,
    /// Each partition that was copied, with its present leader epoch.
    pub partitions: Vec<(MirroredPartition, i32)>,
}

/// What the leader of a mirrored partition asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorStep {
    /// It needs a leader epoch above this epoch of the source.
    ExceedEpoch(i32),
    /// Its log is empty, and the source begins at this offset.
    Start(i64),
    /// It has all that the source had at this time.
    Synced(i64),
    /// It has quarantined its last records, and its log now ends at this offset.
    Truncated(i64),
    /// See [`MirrorPhase::Stopped`].
    Stop(String),
    /// Seals the partition. The fields are the offset up to which all in-sync replicas have its
    /// records, the source's log end offset, and an upper bound of the source's leader epoch.
    Seal(i64, i64, i32),
    /// It copies again, because the source has grown or a recovery has lost records.
    Unseal,
    /// It opens for writes, because no transaction is open any more.
    Open,
}
