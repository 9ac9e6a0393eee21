//! Encrypts the `BCC` keys that a record keeps for its dead letter, because Kafka's consumers can
//! read every header.
//!
//! The secret is in the cluster's metadata. The first node that needs one makes it, and registers
//! it before it stores a record. Nodes that do so at the same time each add their own.

use std::borrow::Cow;

use broker::access::Secret;
use broker::topology::{Parameter, Topology, TopologyRequest};
use gateway::{Kind, Result};

use super::queue_manager::QueueManager;

const ENCRYPTION_PURPOSE: &str = "bcc";
/// Random bytes precede the keys, so that nobody can tell whether two messages have the same
/// recipients.
const SALT_BYTES: usize = 16;

impl QueueManager {
    /// Encrypts the encoded `BCC` routing keys of a message, because Kafka consumers can read every
    /// record header.
    ///
    /// If the cluster has no secret yet, this node generates one. So call
    /// [`QueueManager::register_bcc_secret`] before the record is stored.
    pub(crate) fn encrypt_bcc_keys(&self, topology: &Topology, keys: &[u8]) -> Result<Vec<u8>> {
        let random = &self.node().env.random;
        let new_secret = || {
            self.generated_bcc_secret
                .get_or_init(|| Secret::new([random.id(), random.id()].concat()))
        };
        let secret = topology
            .parameters()
            .bcc_secrets()
            .first()
            .unwrap_or_else(new_secret);
        let salt: [u8; SALT_BYTES] = random.id();
        secret
            .seal(ENCRYPTION_PURPOSE, &[&salt, keys].concat())
            .ok_or_else(|| Kind::Failed.error("cannot encrypt the BCC keys"))
    }

    /// Stores the secret for `BCC` routing keys in the cluster's metadata, if this node has
    /// generated one that is not there yet. Other nodes need it to decrypt those keys.
    pub(crate) async fn register_bcc_secret(&self) -> Result<()> {
        if let Some(secret) = self.generated_bcc_secret.get()
            && !self
                .node()
                .image()
                .topology()
                .parameters()
                .bcc_secrets()
                .contains(secret)
        {
            let request = TopologyRequest::SetParameter(Parameter::BccSecret(secret.clone()));
            Box::pin(self.change_topology(request)).await?;
        }

        Ok(())
    }
}

/// Decrypts the `BCC` routing keys of a record. Returns them unchanged if no secret fits, because
/// releases up to 1.0.0 have stored them unencrypted.
pub(super) fn decrypt_bcc_keys<'a>(topology: &Topology, stored_keys: &'a [u8]) -> Cow<'a, [u8]> {
    let salted_keys = topology
        .parameters()
        .bcc_secrets()
        .iter()
        .find_map(|secret| secret.unseal(ENCRYPTION_PURPOSE, stored_keys));
    salted_keys
        .and_then(|plaintext| Some(plaintext.get(SALT_BYTES..)?.to_vec().into()))
        .unwrap_or(stored_keys.into())
}
