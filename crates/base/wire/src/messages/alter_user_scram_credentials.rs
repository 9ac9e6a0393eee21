//! AlterUserScramCredentials (51), version 0: sets and deletes SCRAM credentials (KIP-554). Always
//! flexible.

use bytes::Bytes;
use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AlterUserScramCredentials, versions = "0", flexible = "0+")]
pub struct AlterUserScramCredentialsRequest {
    pub deletions: Vec<ScramCredentialDeletion>,
    pub upsertions: Vec<ScramCredentialUpsertion>,
    /// Walser's own: also ends the logins of the users that get a credential.
    #[field(tag = 100)]
    pub ends_logins: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ScramCredentialDeletion {
    pub name: Str,
    /// 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
    pub mechanism: i8,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct ScramCredentialUpsertion {
    pub name: Str,
    /// 1 SCRAM-SHA-256, 2 SCRAM-SHA-512.
    pub mechanism: i8,
    pub iterations: i32,
    /// Random bytes chosen by the client.
    pub salt: Bytes,
    /// Computed by the client from password, salt and iterations. The password itself is never
    /// sent.
    pub salted_password: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = AlterUserScramCredentials, versions = "0", flexible = "0+")]
pub struct AlterUserScramCredentialsResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// One per user.
    pub results: Vec<AlterUserScramCredentialsResult>,
    /// Walser's own: the broker knows the request's field with this name.
    #[field(tag = 100)]
    pub ends_logins: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct AlterUserScramCredentialsResult {
    pub user: Str,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
}
