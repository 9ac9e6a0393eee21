//! Errors of transaction requests. The variants are named after Kafka's error codes, and the front
//! end maps them one to one. Older versions of a request get `INVALID_PRODUCER_EPOCH` for
//! `ProducerFenced`.

/// Why a transaction request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, thiserror::Error)]
pub enum TransactionError {
    /// The shard cannot answer now: its log failed, or the shard is being closed.
    #[error("the coordinator is not available")]
    CoordinatorNotAvailable,
    /// The shard is still being replayed.
    #[error("the coordinator is loading the transactional id")]
    CoordinatorLoadInProgress,
    /// This broker does not coordinate the transactional id, or no longer does.
    #[error("this broker does not coordinate the transactional id")]
    NotCoordinator,
    /// The transactional id is empty or too long.
    #[error("the transactional id is not valid")]
    InvalidRequest,
    /// The transaction timeout is not positive, or longer than the configured maximum.
    #[error("the transaction timeout is outside of the configured range")]
    InvalidTransactionTimeout,
    /// The transactional id is unknown or has another producer id.
    #[error("the transactional id does not have this producer id")]
    InvalidProducerIdMapping,
    /// Another producer has taken over the transactional id, or its transaction was aborted.
    #[error("the producer was fenced")]
    ProducerFenced,
    /// The last transaction is still being ended. The client has to try again.
    #[error("the last transaction is still being ended")]
    ConcurrentTransactions,
    /// There is no transaction that could be ended this way.
    #[error("there is no transaction that could be ended this way")]
    InvalidTxnState,
    /// A recovery may have lost records of the transaction, so its client has to abort it.
    #[error("the transaction can only be aborted")]
    Abortable,
    /// There is no such transactional id.
    #[error("there is no such transactional id")]
    TransactionalIdNotFound,
    /// The protocol has no error for the reason: the transaction has too many partitions, or the
    /// shard too many transactional ids.
    #[error("the request cannot be carried out")]
    UnknownServerError,
}

impl TransactionError {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_retriable(self) -> bool {
        matches!(
            self,
            Self::CoordinatorNotAvailable
                | Self::CoordinatorLoadInProgress
                | Self::NotCoordinator
                | Self::ConcurrentTransactions
        )
    }
}
