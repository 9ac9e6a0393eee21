//! EndTxn (26), versions 0 to 5: commits or aborts a transaction.
//!
//! | version | changes |
//! |---|---|
//! | 1 | if a quota is exceeded, the response is sent before the client is throttled |
//! | 2 | `ProducerFenced` |
//! | 3 | flexible |
//! | 4 | `TransactionAbortable` (KIP-890) |
//! | 5 | every transaction gets a new producer epoch, returned in the response (KIP-890) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = EndTxn, versions = "0-5", flexible = "3+")]
pub struct EndTxnRequest {
    pub transactional_id: Str,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// True to commit, false to abort.
    pub committed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = EndTxn, versions = "0-5", flexible = "3+")]
pub struct EndTxnResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// For the next transaction; -1 if there is an error.
    #[field(versions = "5+", default = -1, ignorable)]
    pub producer_id: i64,
    /// For the next transaction; -1 if there is an error.
    #[field(versions = "5+", default = -1, ignorable)]
    pub producer_epoch: i16,
}
