//! DescribeTransactions (65), version 0: the state of transactions, by transactional id (KIP-664).
//! Always flexible.

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeTransactions, versions = "0", flexible = "0+")]
pub struct DescribeTransactionsRequest {
    pub transactional_ids: Vec<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeTransactions, versions = "0", flexible = "0+")]
pub struct DescribeTransactionsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub transaction_states: Vec<TransactionState>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TransactionState {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub transactional_id: Str,
    /// `Empty`, `Ongoing`, `PrepareCommit` and so on.
    pub transaction_state: Str,
    pub transaction_timeout_ms: i32,
    /// -1 if no transaction has started.
    pub transaction_start_time_ms: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// The partitions of the transaction. While it is being completed, only those without a marker
    /// yet.
    pub topics: Vec<TopicData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopicData {
    pub topic: Str,
    pub partitions: Vec<i32>,
}
