//! RenewDelegationToken (39), versions 1 to 2: extends the lifetime of a token (KIP-48).
//!
//! | version | changes |
//! |---|---|
//! | 2 | flexible |

use bytes::Bytes;
use wire_derive::Message;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = RenewDelegationToken, versions = "1-2", flexible = "2+")]
pub struct RenewDelegationTokenRequest {
    /// The secret, which also identifies the token.
    pub hmac: Bytes,
    /// -1 uses the broker's default.
    pub renew_period_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = RenewDelegationToken, versions = "1-2", flexible = "2+")]
pub struct RenewDelegationTokenResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub expiry_timestamp_ms: i64,
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
}
