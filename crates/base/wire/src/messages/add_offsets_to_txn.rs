//! AddOffsetsToTxn (25), versions 0 to 4: makes a group's offset commit part of a transaction.
//!
//! | version | changes |
//! |---|---|
//! | 1 | if a quota is exceeded, the response is sent before the client is throttled |
//! | 2 | `ProducerFenced` |
//! | 3 | flexible |
//! | 4 | `TransactionAbortable` (KIP-890) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AddOffsetsToTxn, versions = "0-4", flexible = "3+")]
pub struct AddOffsetsToTxnRequest {
    pub transactional_id: Str,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub group_id: Str,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AddOffsetsToTxn, versions = "0-4", flexible = "3+")]
pub struct AddOffsetsToTxnResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
}
