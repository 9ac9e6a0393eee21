//! Requests to a shard. They own their data: front ends copy it, so that a transaction never keeps
//! a receive buffer alive.

use super::error::TransactionError;
use super::reply::TransactionReply;
use super::state::{Producer, TopicPartition, TransactionStarts};
use records::ProducerId;
use std::fmt;
use std::sync::Arc;

/// The prefix of the transactional ids of gateways. They expire early, and count against neither
/// the shard's limit nor a per-user limit.
pub const GATEWAY_PREFIX: &str = "__walser-gateway-";

/// Whether only gateways may use a transactional id.
#[must_use]
pub fn is_gateway_id(transactional_id: &str) -> bool {
    transactional_id.starts_with(GATEWAY_PREFIX)
}

/// A request about one transactional id; `List` goes to the whole shard.
#[derive(Clone, Debug)]
pub enum TransactionRequest {
    /// InitProducerId with a transactional id.
    Init(InitRequest),
    /// AddPartitionsToTxn and AddOffsetsToTxn.
    AddPartitions(AddPartitionsRequest),
    /// EndTxn.
    End(EndRequest),
    /// The driver's report about an [`MarkerWrite`](super::Ending).
    MarkersWritten(MarkersWritten),
    /// Describes a transactional id and its transaction.
    Describe {
        /// The transactional id.
        transactional_id: String,
    },
    /// Lists the transactional ids of this shard.
    List(ListRequest),
}

/// InitProducerId with a transactional id. Without one, the driver answers with an unused producer
/// id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitRequest {
    /// The transactional id.
    pub transactional_id: String,
    /// The coordinator aborts a transaction after this time.
    pub timeout_ms: i32,
    /// From version 3, the client's producer id and epoch so far, if it wants to continue after an
    /// error (KIP-360).
    pub current_producer: Option<Producer>,
    /// An unused producer id, after [`TransactionReply::NeedsProducerId`].
    pub unused_producer_id: Option<ProducerId>,
}

/// AddPartitionsToTxn for one transactional id. AddOffsetsToTxn adds the group's partition of
/// `__consumer_offsets`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddPartitionsRequest {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// The partitions.
    pub partitions: Vec<TopicPartition>,
    /// The client's transaction version: 2 if a partition's leader adds it, 0 if the client does.
    pub version: i8,
    /// Adds nothing and answers which partitions are in the transaction. Leaders ask for clients
    /// that add partitions themselves.
    pub verify_only: bool,
    /// The partitions that have had an unclean election, each with a checksum of its last such
    /// election. The driver fills this in.
    pub unclean_elections: Vec<(TopicPartition, u32)>,
}

/// EndTxn.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndRequest {
    /// The transactional id.
    pub transactional_id: String,
    /// The producer.
    pub producer: Producer,
    /// Whether to commit the transaction, else to abort it.
    pub commit: bool,
    /// The client's transaction version: 2 from version 5 of the request, else 0.
    pub version: i8,
    /// For a commit before version 2: where the open transaction starts in each partition, as the
    /// leaders report it. The driver fills this in.
    pub starts: TransactionStarts,
    /// The transaction that the driver has checked, by `TransactionShard::transaction_token`. The
    /// check takes time, in which the client can repeat its commit and begin another transaction.
    pub checked_transaction: Option<(u64, records::Timestamp)>,
    /// An unused producer id, after [`TransactionReply::NeedsProducerId`].
    pub unused_producer_id: Option<ProducerId>,
}

/// Partitions that need no marker any more. The driver may report them one by one, and repeat
/// itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MarkersWritten {
    /// The transactional id.
    pub transactional_id: Arc<str>,
    /// The sequence of the marker write.
    pub write_sequence: u64,
    /// The partitions.
    pub partitions: Vec<TopicPartition>,
}

/// ListTransactions. Every filter that is set has to match.
#[derive(Clone, Debug, Default)]
pub struct ListRequest {
    /// State names as Kafka spells them; all if empty.
    pub states: Vec<String>,
    /// Producer ids; all if empty.
    pub producer_ids: Vec<ProducerId>,
    /// Only transactions that have been open for longer than this; no filter if negative.
    pub duration_ms: i64,
    /// Only transactional ids that match.
    pub pattern: Option<IdPattern>,
}

/// Decides which transactional ids match a pattern that a client sent. It must take linear time at
/// most.
#[derive(Clone)]
pub struct IdPattern(pub Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl fmt::Debug for IdPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdPattern")
    }
}

impl TransactionRequest {
    /// The transactional id; `None` for `List`.
    #[must_use]
    pub fn transactional_id(&self) -> Option<&str> {
        match self {
            Self::Init(request) => Some(&request.transactional_id),
            Self::AddPartitions(request) => Some(&request.transactional_id),
            Self::End(request) => Some(&request.transactional_id),
            Self::MarkersWritten(request) => Some(&request.transactional_id),
            Self::Describe { transactional_id } => Some(transactional_id),
            Self::List(_) => None,
        }
    }

    /// The reply that rejects the request with `error`. It is also used while the coordinator is
    /// loading or closed.
    #[must_use]
    pub fn error_reply(&self, error: TransactionError) -> TransactionReply {
        match self {
            Self::Init(_) => TransactionReply::Init(Err(error)),
            Self::AddPartitions(_) => TransactionReply::AddPartitions(Err(error)),
            Self::End(_) => TransactionReply::End(Err(error)),
            Self::MarkersWritten(_) => TransactionReply::MarkersWritten,
            Self::Describe { .. } => TransactionReply::Describe(Err(error)),
            Self::List(_) => TransactionReply::List(Err(error)),
        }
    }
}
