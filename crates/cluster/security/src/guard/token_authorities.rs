//! Ends a delegation token with the CA of the certificate that has asked for it.
//!
//! Trust is a file on each node, so each node decides for itself. A node whose files are behind
//! therefore cannot remove a valid token for the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use access::Token;

use super::{Guard, trusted_certificates, trusted_keys};
use crate::caller::{Caller, Detail};
use crate::certificate::Certificate;

impl Guard {
    /// The keys of the CAs that a token for this caller ends with. `None` if the caller's
    /// certificate has no trusted CA any more.
    ///
    /// A client can add certificates to its chain. So every CA that the chain names counts, which
    /// includes the one that has verified it.
    #[must_use]
    pub fn authorities_of(&self, caller: &Caller) -> Option<Vec<String>> {
        let Detail::Certificate { issuers } = caller.detail() else { return Some(Vec::new()) };

        // A truststore can also have the client's own certificate.
        let vouches = |trusted: &Certificate| {
            issuers.contains(&trusted.subject) || caller.key_id() == Some(&trusted.key_id)
        };
        let vouching = trusted_certificates(&self.gates).filter(vouches);
        let keys = BTreeSet::from_iter(vouching.map(|trusted| trusted.key_id));
        (!keys.is_empty()).then(|| Vec::from_iter(keys))
    }

    /// Whether this node still trusts all CAs that a token relies on.
    #[must_use]
    pub fn trusts_token(&self, token: &Token) -> bool {
        token.authorities().all(|key_id| self.trusted_authorities.load().contains(key_id))
    }

    /// Ends the logins with tokens whose CA the listeners no longer trust.
    pub(super) fn review_token_authorities(&self) {
        let trusted = Arc::new(trusted_keys(&self.gates));
        let before = self.trusted_authorities.swap(trusted.clone());
        if !before.is_subset(&trusted) {
            self.revocations.raise();
            self.release_revoked();
        }
    }
}
