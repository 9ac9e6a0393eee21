//! CreateDelegationToken (38), versions 1 to 3: creates a token with which a client can
//! authenticate as a user (KIP-48).
//!
//! | version | changes |
//! |---|---|
//! | 2 | flexible |
//! | 3 | tokens for other users (KIP-373) |

use bytes::Bytes;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = CreateDelegationToken, versions = "1-3", flexible = "2+")]
pub struct CreateDelegationTokenRequest {
    /// `None` means the user who sends the request.
    #[field(versions = "3+")]
    pub owner_principal_type: Option<Str>,
    /// `None` means the user who sends the request.
    #[field(versions = "3+")]
    pub owner_principal_name: Option<Str>,
    /// Users who may renew the token besides its owner.
    pub renewers: Vec<CreatableRenewers>,
    /// -1 uses the broker's default.
    pub max_lifetime_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct CreatableRenewers {
    pub principal_type: Str,
    pub principal_name: Str,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = CreateDelegationToken, versions = "1-3", flexible = "2+")]
pub struct CreateDelegationTokenResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub principal_type: Str,
    pub principal_name: Str,
    #[field(versions = "3+")]
    pub token_requester_principal_type: Str,
    #[field(versions = "3+")]
    pub token_requester_principal_name: Str,
    pub issue_timestamp_ms: i64,
    pub expiry_timestamp_ms: i64,
    /// The latest time to which the token can be renewed.
    pub max_timestamp_ms: i64,
    pub token_id: Str,
    /// The secret.
    pub hmac: Bytes,
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
}
