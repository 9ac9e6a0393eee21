//! ExpireDelegationToken (40), versions 1 to 2: shortens the lifetime of a token (KIP-48).
//!
//! | version | changes |
//! |---|---|
//! | 2 | flexible |

use bytes::Bytes;
use wire_derive::Message;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ExpireDelegationToken, versions = "1-2", flexible = "2+")]
pub struct ExpireDelegationTokenRequest {
    /// The secret, which also identifies the token.
    pub hmac: Bytes,
    /// The remaining lifetime; a negative value expires the token immediately.
    pub expiry_time_period_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = ExpireDelegationToken, versions = "1-2", flexible = "2+")]
pub struct ExpireDelegationTokenResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub expiry_timestamp_ms: i64,
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
}
