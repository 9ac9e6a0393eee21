//! ListTransactions (66), versions 0 to 2: lists the transactions that match a filter (KIP-664).
//! Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | filter by duration (KIP-994) |
//! | 2 | filter by a pattern for transactional ids (KIP-1152) |

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ListTransactions, versions = "0-2", flexible = "0+")]
pub struct ListTransactionsRequest {
    /// An empty list selects all.
    pub state_filters: Vec<Str>,
    /// An empty list selects all.
    pub producer_id_filters: Vec<i64>,
    /// The minimum duration in milliseconds; a negative value selects all.
    #[field(versions = "1+", default = -1)]
    pub duration_filter: i64,
    /// A regular expression; `None` or an empty text selects all.
    #[field(versions = "2+")]
    pub transactional_id_pattern: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ListTransactions, versions = "0-2", flexible = "0+")]
pub struct ListTransactionsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// The requested states that do not exist.
    pub unknown_state_filters: Vec<Str>,
    pub transaction_states: Vec<TransactionState>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TransactionState {
    pub transactional_id: Str,
    pub producer_id: i64,
    /// `Empty`, `Ongoing`, `PrepareCommit` and so on.
    pub transaction_state: Str,
}
