//! The limits on the size of a policy, and what counts against them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::limits::{
    ACLS_MAX, QUOTA_ENTITIES_MAX, RECORD_OVERHEAD_BYTES, REVOKED_KEYS_MAX, TOKENS_MAX,
    TOKENS_PER_REQUESTER_MAX, USERS_AND_ACLS_BYTES_MAX, USERS_MAX,
};
use crate::scram::{Credential, Credentials};

/// How far second hashes may pass the limit on bytes, so that the last user still gets both.
pub(super) const SECOND_HASH_SLACK_BYTES: usize = 1 << 20;

/// A limit on the size of the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PolicyLimit {
    /// Users with a password.
    Users,
    /// ACLs.
    Acls,
    /// The bytes of all users and ACLs.
    Bytes,
    /// Users, client ids and addresses with quotas.
    QuotaEntities,
    /// Delegation tokens.
    Tokens,
    /// The delegation tokens of one requester.
    TokensPerRequester,
    /// Revoked keys.
    RevokedKeys,
}

impl PolicyLimit {
    fn max(self) -> usize {
        match self {
            PolicyLimit::Users => USERS_MAX,
            PolicyLimit::Acls => ACLS_MAX,
            PolicyLimit::Bytes => USERS_AND_ACLS_BYTES_MAX,
            PolicyLimit::QuotaEntities => QUOTA_ENTITIES_MAX,
            PolicyLimit::Tokens => TOKENS_MAX,
            PolicyLimit::TokensPerRequester => TOKENS_PER_REQUESTER_MAX,
            PolicyLimit::RevokedKeys => REVOKED_KEYS_MAX,
        }
    }

    pub(super) fn is_reached_by(self, usage: usize) -> bool {
        usage >= self.max()
    }
}

impl fmt::Display for PolicyLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = match self {
            PolicyLimit::Users => "users with a password",
            PolicyLimit::Acls => "ACLs",
            PolicyLimit::Bytes => "bytes of users and ACLs",
            PolicyLimit::QuotaEntities => "users, client ids and addresses with quotas",
            PolicyLimit::Tokens => "delegation tokens",
            PolicyLimit::TokensPerRequester => "delegation tokens for one requester",
            PolicyLimit::RevokedKeys => "revoked keys",
        };
        write!(f, "{} {unit}", self.max())
    }
}

/// At most what the records of a user take: one for each credential, and two for the password's
/// version. Each of them repeats the name.
pub(super) fn user_bytes(user: &str, credentials: &Credentials) -> usize {
    if credentials.is_empty() {
        return 0;
    }

    let secret_bytes = |credential: &Credential| {
        credential.salt.len()
            + credential.stored_key.expose().len()
            + credential.server_key.expose().len()
    };
    let record_count = credentials.len() + 2;
    record_count * (RECORD_OVERHEAD_BYTES + user.len())
        + credentials.values().map(secret_bytes).sum::<usize>()
}
