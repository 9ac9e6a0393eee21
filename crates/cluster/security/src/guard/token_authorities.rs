//! Ends a delegation token with the CA of the certificate that has asked for it.
//!
//! Trust is a file on each node, so each node decides for itself. A node whose files are behind
//! therefore cannot remove a valid token for the others.

use std::collections::BTreeSet;
use std::sync::Arc;

use access::DelegationToken;

use super::{SecurityGuard, trusted_ca_keys, trusted_certificates};
use crate::caller::{Caller, CredentialDetail};
use crate::certificate::Certificate;

impl SecurityGuard {
    /// The key ids of the trusted CAs that have issued the caller's client certificate. A
    /// delegation token for this caller ends once one of them is no longer trusted. Empty if the
    /// caller has no certificate, and `None` if none of its CAs is trusted any more.
    ///
    /// A client can add certificates to its chain, so it is unknown which CA has verified it.
    /// Therefore every trusted CA that the chain names counts.
    #[must_use]
    pub fn trusted_ca_keys_of(&self, caller: &Caller) -> Option<Vec<String>> {
        let CredentialDetail::Certificate { issuers } = caller.credential_detail() else {
            return Some(Vec::new());
        };

        // A truststore can also have the client's own certificate.
        let is_issuer = |trusted: &Certificate| {
            issuers.contains(&trusted.subject) || caller.key_id() == Some(&trusted.key_id)
        };
        let issuing_cas = trusted_certificates(&self.listeners).filter(is_issuer);
        let keys = BTreeSet::from_iter(issuing_cas.map(|trusted| trusted.key_id));
        (!keys.is_empty()).then(|| Vec::from_iter(keys))
    }

    /// Whether this node still trusts all CAs that a token relies on.
    #[must_use]
    pub fn trusts_token(&self, token: &DelegationToken) -> bool {
        token
            .authorities()
            .all(|key_id| self.trusted_ca_keys.load().contains(key_id))
    }

    /// Updates the set of trusted CAs. If one has gone, ends the logins with delegation tokens that
    /// rely on it.
    pub(super) fn update_trusted_cas(&self) {
        let trusted = Arc::new(trusted_ca_keys(&self.listeners));
        let previous = self.trusted_ca_keys.swap(trusted.clone());
        if !previous.is_subset(&trusted) {
            self.revocations.announce();
            self.release_revoked_resources();
        }
    }
}
