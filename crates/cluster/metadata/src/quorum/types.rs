//! The type parameters for openraft. Types that end up in files are our own.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use openraft::impls::leader_id_adv;
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::record::MetadataRecord;

/// The leader of a term that no node leads, such as that of a recovery.
pub(super) const NOBODY: NodeId = NodeId(-1);

/// Orders votes and log ids by term, and then by node. The files store both, so Raft's standard id
/// with one leader for each term would not do.
type LeaderId = leader_id_adv::LeaderId<u64, NodeId>;

// The runtime is the default, tokio. Its timer is that of `env::clock`, which a simulation drives.
openraft::declare_raft_types!(
    /// openraft's type configuration.
    pub(crate) Types:
        D = Batch,
        R = Applied,
        NodeId = NodeId,
        Node = Voter,
        Term = u64,
        LeaderId = LeaderId,
);

pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type Payload = alias::PayloadOf<Types>;
pub(crate) type LogId = openraft::LogId<LeaderId>;
pub(crate) type Vote = openraft::Vote<LeaderId>;
pub(crate) type Membership = openraft::Membership<NodeId, Voter>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = alias::SnapshotMetaOf<Types>;
/// A snapshot with the content of its file.
pub(crate) type RaftSnapshot = alias::SnapshotOf<Types, Vec<u8>>;

pub(crate) type ServerMetrics = openraft::metrics::RaftServerMetrics<Types>;

/// The records of one entry, and the version of the image they were decided against. They are
/// replayed on that image or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Batch {
    pub(crate) base_version: u64,
    pub(crate) records: Arc<Vec<MetadataRecord>>,
    /// Not part of the entry.
    pub(crate) proposed: ProposedFlag,
    pub(crate) encoded: EncodedRecords,
}

impl Batch {
    pub(crate) fn new(base: u64, records: Arc<Vec<MetadataRecord>>) -> Batch {
        Batch {
            base_version: base,
            records,
            proposed: ProposedFlag::default(),
            encoded: EncodedRecords::default(),
        }
    }
}

/// The encoding of a batch's records, once it has been needed. It can hold credentials, so it is
/// never shown.
#[derive(Clone, Default)]
pub(crate) struct EncodedRecords(pub(crate) Arc<OnceLock<Box<[u8]>>>);

impl fmt::Debug for EncodedRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("EncodedRecords").finish_non_exhaustive()
    }
}

/// It only repeats the records.
impl PartialEq for EncodedRecords {
    fn eq(&self, _: &EncodedRecords) -> bool {
        true
    }
}

impl Eq for EncodedRecords {}

/// For openraft's log. It leaves out the records, which can hold credentials.
impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.records.len();
        write!(f, "{count} records for version {}", self.base_version)
    }
}

/// Whether a batch has reached the log of the node that proposed it. openraft reports its stop with
/// the same error before and after that, but only before may the batch be proposed again.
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    LogId::new(
        LeaderId {
            term,
            node_id: node,
        },
        index,
    )
}
