//! What the metadata knows of mirrors: what each copies, and how far each partition is on its way to promotion.
//!
//! Addresses and logins are not here. docs/design/mirrors.md has the reasons.
//!
//! Invariant: the leader epoch of a mirrored partition is above those of its batches.

use std::collections::{BTreeMap, BTreeSet};

use access::Acl;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::ids::TopicId;
use crate::new_topic::NewTopic;
use crate::steering::Led;

/// Copies topics of another cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mirror {
    /// The name of the file with the address and the login.
    pub source: String,
    /// The id of the cluster there.
    pub cluster_id: String,
    /// What it copies.
    pub choice: Choice,
    /// How far it is.
    pub stage: Stage,
    /// The rules that it has added. It removes no others.
    pub acls: BTreeSet<Acl>,
}

impl Mirror {
    /// Whether `walser backup restore` fills its topics. It then has no source, and `cluster_id` has the options of that command.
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
    /// Whether rules follow.
    pub acls: bool,
    /// Whether schemas follow.
    pub schemas: bool,
    /// The bytes that one node copies in a second.
    pub rate: Option<u64>,
}

/// Whether a pattern matches the whole name. `*` stands for any text.
#[must_use]
pub fn matches_glob(pattern: &str, name: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else { return pattern == name };
    let (middle, tail) = rest.rsplit_once('*').unwrap_or(("", rest));
    let inner = name.strip_prefix(head).and_then(|it| it.strip_suffix(tail));

    let mut parts = middle.split('*');
    inner
        .and_then(|inner| parts.try_fold(inner, |left, part| Some(left.split_once(part)?.1)))
        .is_some()
}

/// The states of a mirror.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// It follows its source.
    Copying,
    /// It asks its source for nothing.
    Paused,
    /// Each partition is sealed once it has all of the source. This can still be taken back.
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
    /// Its settings there, when they were last read. Only changes follow, so a person can set others here.
    pub settings: BTreeMap<String, String>,
    /// Those among them that wait for a person.
    pub waiting: BTreeSet<String>,
}

impl MirroredTopic {
    /// Whether a topic of the source with this name is the copied one.
    #[must_use]
    pub fn is_of(&self, id: Uuid) -> bool {
        self.source_id.is_nil() || self.source_id == id
    }
}

/// A partition that is or was copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirroredPartition {
    /// How far it is.
    pub phase: Phase,
    /// The offset at which the copy has begun. A leader whose log ends earlier continues there.
    pub start: i64,
    /// The copy has all that the source had at this time. Only compacted topics keep it current, and an emptied log notes it.
    pub synced_ms: i64,
    /// The leader epoch of that note. A later loss of records makes it void.
    pub synced_epoch: i32,
    /// The end of the source at the last seal.
    pub source_end: i64,
}

/// The states of a mirrored partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It follows its source.
    Copying,
    /// It follows its source, and a person has accepted that the source has deleted what comes next.
    Skipping,
    /// Its leader sets the records from this offset on aside. The partition then follows its former mirror.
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
        !matches!(self.phase, Phase::Open(_))
    }
}

/// An operation on mirrors. The order of the variants is part of the messages between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mirroring {
    /// A change of the mirror with this name.
    Of(String, MirrorChange),
    /// Steps of partitions. One whose epoch or phase has passed is left out.
    Steps(Vec<(Led, Step)>),
}

/// What happens to a mirror.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MirrorChange {
    /// It begins. These topics of this cluster were its source's source, and follow it from now on.
    Create(Box<Mirror>, Vec<Reversal>),
    /// It copies something else.
    Choose(Choice),
    /// It copies again from the cluster with this id, also in stopped partitions.
    Resume {
        /// The id.
        cluster_id: String,
        /// Whether stopped partitions may leave out what the source has deleted.
        accepts_gaps: bool,
    },
    /// It enters this stage.
    Enter(Stage),
    /// All partitions are sealed at the ends of the source, as these operations have seen them.
    Release(Vec<Led>),
    /// It ends. Its topics stay.
    Delete,
    /// It creates a topic, or adds partitions to it.
    Adopt(Box<Adoption>),
    /// The settings of a topic at the source have been applied, except those that wait.
    Settings(TopicId, BTreeMap<String, String>, BTreeSet<String>),
    /// The source has these rules.
    Rules(BTreeSet<Acl>),
}

/// A topic of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// How to create it here.
    pub topic: NewTopic,
    /// See [`MirroredTopic`].
    pub source_id: Uuid,
    /// See [`MirroredTopic`].
    pub settings: BTreeMap<String, String>,
    /// The first offset and the leader epoch of each partition there.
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
pub enum Step {
    /// A leader epoch above this one of the source.
    Pass(i32),
    /// Its log is empty, and the source begins at this offset.
    Start(i64),
    /// It has all that the source had at this time.
    Synced(i64),
    /// It has set its last records aside, and its log ends here now.
    Cut(i64),
    /// See [`Phase::Stopped`].
    Stop(String),
    /// All replicas in sync have its records up to this end, and the source ends there or at the second offset. The source's leader
    /// epoch is at most the third number.
    Seal(i64, i64, i32),
    /// The source has grown, or a recovery has lost records.
    Unseal,
    /// No transaction is open any more.
    Open,
}
