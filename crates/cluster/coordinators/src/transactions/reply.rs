//! Replies of a shard. Each says whether the request succeeded, and the front end translates it.

use super::error::TransactionError;
use super::state::{Producer, TopicPartition, TransactionState};
use records::{ProducerId, Timestamp};
use std::sync::Arc;

/// The reply to the [`TransactionRequest`](super::TransactionRequest) of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionReply {
    /// To an init: the client's producer id and epoch from now on.
    Init(Result<Producer, TransactionError>),
    /// To a request to add or verify partitions: those that are not in the transaction. The client
    /// has to abort it (`TRANSACTION_ABORTABLE`). Empty if they were added.
    AddPartitions(Result<Vec<TopicPartition>, TransactionError>),
    /// To an end: the client's producer id and epoch from now on. Requests before version 5 have no
    /// field for them, and do not change them.
    End(Result<Producer, TransactionError>),
    /// To a report.
    MarkersWritten,
    /// To a describe.
    Describe(Result<TransactionDescription, TransactionError>),
    /// To a list.
    List(Result<TransactionList, TransactionError>),
    /// To an init or an end: nothing has changed. Repeat the request with an unused producer id.
    NeedsProducerId,
}

/// The description of a transactional id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionDescription {
    /// The state.
    pub state: TransactionState,
    /// The producer, or that of the markers while a transaction is being ended.
    pub producer: Producer,
    /// The timeout of its transactions.
    pub timeout_ms: i32,
    /// When the transaction began, `Timestamp::NONE` if none is open.
    pub started: Timestamp,
    /// The partitions of the open transaction. While it is being ended, those without a marker.
    pub partitions: Vec<TopicPartition>,
}

/// Transactional ids of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionList {
    /// Those that match the filters, in the order of their names.
    pub transactions: Vec<ListedTransaction>,
    /// State names of the request that do not exist.
    pub unknown_states: Vec<String>,
}

/// A transactional id in a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTransaction {
    /// The transactional id.
    pub transactional_id: Arc<str>,
    /// Its producer id.
    pub producer_id: ProducerId,
    /// Its state.
    pub state: TransactionState,
}

impl TransactionReply {
    /// Replaces a successful outcome by `error`, because the request's records could not be made
    /// durable. Any other reply stays.
    #[must_use]
    pub fn into_error(self, error: TransactionError) -> Self {
        match self {
            Self::Init(Ok(_)) => Self::Init(Err(error)),
            Self::AddPartitions(Ok(_)) => Self::AddPartitions(Err(error)),
            Self::End(Ok(_)) => Self::End(Err(error)),
            Self::Describe(Ok(_)) => Self::Describe(Err(error)),
            Self::List(Ok(_)) => Self::List(Err(error)),
            unchanged @ (Self::Init(Err(_))
            | Self::AddPartitions(Err(_))
            | Self::End(Err(_))
            | Self::MarkersWritten
            | Self::Describe(Err(_))
            | Self::List(Err(_))
            | Self::NeedsProducerId) => unchanged,
        }
    }
}
