//! DescribeDelegationToken (41), versions 1 to 3: lists delegation tokens (KIP-48).
//!
//! | version | changes |
//! |---|---|
//! | 2 | flexible |
//! | 3 | the user who requested the token (KIP-373) |

use bytes::Bytes;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeDelegationToken, versions = "1-3", flexible = "2+")]
pub struct DescribeDelegationTokenRequest {
    /// `None` selects all.
    pub owners: Option<Vec<DescribeDelegationTokenOwner>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DescribeDelegationTokenOwner {
    pub principal_type: Str,
    pub principal_name: Str,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = DescribeDelegationToken, versions = "1-3", flexible = "2+")]
pub struct DescribeDelegationTokenResponse {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    pub tokens: Vec<DescribedDelegationToken>,
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DescribedDelegationToken {
    pub principal_type: Str,
    pub principal_name: Str,
    #[field(versions = "3+")]
    pub token_requester_principal_type: Str,
    #[field(versions = "3+")]
    pub token_requester_principal_name: Str,
    pub issue_timestamp: i64,
    pub expiry_timestamp: i64,
    /// The latest time to which the token can be renewed.
    pub max_timestamp: i64,
    pub token_id: Str,
    /// The secret.
    pub hmac: Bytes,
    /// Users who may renew the token besides its owner.
    pub renewers: Vec<DescribedDelegationTokenRenewer>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DescribedDelegationTokenRenewer {
    pub principal_type: Str,
    pub principal_name: Str,
}
