//! The type parameters for openraft. Types that end up in files are our own.

use std::io::Cursor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::record::MetadataRecord;

/// The leader of a term that no node leads, such as that of a recovery.
pub(super) const NOBODY: NodeId = NodeId(-1);

openraft::declare_raft_types!(
    /// openraft's type configuration.
    pub(crate) Types:
        D = Batch,
        R = Applied,
        NodeId = NodeId,
        Node = Voter,
        Entry = openraft::Entry<Types>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = openraft::TokioRuntime,
);

pub(crate) type Entry = openraft::Entry<Types>;
pub(crate) type LogId = openraft::LogId<NodeId>;
pub(crate) type Vote = openraft::Vote<NodeId>;
pub(crate) type Membership = openraft::Membership<NodeId, Voter>;
pub(crate) type StoredMembership = openraft::StoredMembership<NodeId, Voter>;
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<NodeId, Voter>;
pub(crate) type StorageError = openraft::StorageError<NodeId>;
pub(crate) type Raft = openraft::Raft<Types>;
pub(crate) type ServerMetrics = openraft::metrics::RaftServerMetrics<NodeId, Voter>;

/// The records of one entry, and the version of the image they were decided against. They are
/// replayed on that image or not at all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) base_version: u64,
    pub(crate) records: Arc<Vec<MetadataRecord>>,
    /// Not part of the entry.
    #[serde(skip)]
    pub(crate) proposed: ProposedFlag,
}

impl Batch {
    pub(crate) fn new(base: u64, records: Arc<Vec<MetadataRecord>>) -> Batch {
        Batch {
            base_version: base,
            records,
            proposed: ProposedFlag::default(),
        }
    }
}

/// Whether a batch has reached the log of the node that proposed it. openraft reports a refusal and
/// the loss of an entry to a new leader with the same error, but only after the former may the
/// batch be proposed again.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProposedFlag(Arc<AtomicBool>);

impl ProposedFlag {
    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

impl PartialEq for ProposedFlag {
    fn eq(&self, _: &ProposedFlag) -> bool {
        true
    }
}

impl Eq for ProposedFlag {}

/// What replay did with an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Applied {
    /// Its records were applied to the image.
    Replayed,
    /// The image had changed since the decision, so the records were skipped.
    Outdated,
    /// The entry had no records: a new leader's first entry, or a change of voters.
    Nothing,
}

/// The address of a member when it joined. Where it is today is in [`super::peers`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Voter {
    pub(crate) host: String,
    pub(crate) port: u16,
}

pub(crate) fn log_id(term: u64, node: NodeId, index: u64) -> LogId {
    LogId::new(openraft::CommittedLeaderId::new(term, node), index)
}
