//! Encrypts the `BCC` keys that a record keeps for its dead letter, because Kafka's consumers can read every header.
//!
//! The secret is in the cluster's metadata. The first node that needs one makes it, and registers it before it stores a record. Nodes
//! that do so at the same time each add their own.

use std::borrow::Cow;

use broker::access::Secret;
use broker::topology::{Parameter, Topology, TopologyRequest};
use gateway::{Kind, Result};

use super::routing::Routing;

const PURPOSE: &str = "bcc";
/// Random bytes precede the keys, so that nobody can tell whether two messages have the same recipients.
const SALT_BYTES: usize = 16;

impl Routing {
    /// Encrypts the encoded keys of a message. Call [`Routing::register_bcc_secret`] before the record is stored.
    pub(crate) fn seal_blind_keys(&self, topology: &Topology, keys: &[u8]) -> Result<Vec<u8>> {
        let random = &self.node().env.random;
        let new_secret =
            || self.own_bcc_secret.get_or_init(|| Secret::new([random.id(), random.id()].concat()));
        let secret = topology.parameters().bcc_secrets().first().unwrap_or_else(new_secret);
        let salt: [u8; SALT_BYTES] = random.id();
        secret
            .seal(PURPOSE, &[&salt, keys].concat())
            .ok_or_else(|| Kind::Failed.because("cannot encrypt the BCC keys"))
    }

    /// Stores the secret that this node has made in the metadata, unless it is there.
    pub(crate) async fn register_bcc_secret(&self) -> Result<()> {
        if let Some(secret) = self.own_bcc_secret.get()
            && !self.node().image().topology().parameters().bcc_secrets().contains(secret)
        {
            let request = TopologyRequest::SetParameter(Parameter::BccSecret(secret.clone()));
            Box::pin(self.change_topology(request)).await?;
        }

        Ok(())
    }
}

/// Decrypts the keys of a record. Releases up to 1.0.0 have stored them unencrypted.
pub(super) fn unseal<'a>(topology: &Topology, stored: &'a [u8]) -> Cow<'a, [u8]> {
    let salted = topology
        .parameters()
        .bcc_secrets()
        .iter()
        .find_map(|secret| secret.unseal(PURPOSE, stored));
    salted.and_then(|it| Some(it.get(SALT_BYTES..)?.to_vec().into())).unwrap_or(stored.into())
}
