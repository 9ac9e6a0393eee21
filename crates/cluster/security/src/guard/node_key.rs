//! The key that makes this node a member of its cluster, and the end of that membership.
//!
//! A removed node writes a note first, and then deletes its keys. A start that finds the note
//! ignores whatever a crash has left of them.

use super::Guard;
use crate::error::SetupError;
use crate::folder::{Readers, update};

impl Guard {
    /// Whether the cluster's own CA certifies the key that this node shows to other nodes.
    #[must_use]
    pub fn has_managed_key(&self) -> bool {
        self.gates.iter().any(|gate| gate.is_for_nodes && gate.settings.is_managed())
    }

    /// The id of that key. `None` if the operator provides it: other nodes and services may then
    /// have the same key, so only the operator can withdraw it.
    #[must_use]
    pub fn managed_key_id(&self) -> Option<String> {
        let gate =
            self.gates.iter().find(|gate| gate.is_for_nodes && gate.settings.is_managed())?;
        let keys = gate.keyring.as_ref()?.current.load();
        keys.material.chain.first().map(|own| own.key_id.clone())
    }

    /// Deletes the node's key and the CA's key from the folder, after the node has left its
    /// cluster. The file in `cluster.authority.location` belongs to the operator, and stays.
    pub fn delete_keys(&self) -> Result<(), SetupError> {
        // A pass over the certificates would issue a new key.
        let _no_pass = self.last_certificate_pass.lock();
        if self.authority.swap(None).is_none() {
            return Ok(());
        }

        update(&self.env, &self.folder.removal_note(), b"removed\n", Readers::Everybody)?;
        self.end_removal()
    }

    /// Deletes the keys that a removal has left in the folder.
    pub(super) fn end_removal(&self) -> Result<(), SetupError> {
        if !self.env.disk.exists(&self.folder.removal_note()) {
            return Ok(());
        }

        // The setting may name the file in the folder.
        if self.config.authority_location.is_none() {
            self.folder.remove(&self.env, &self.folder.authority())?;
        }
        self.folder.remove(&self.env, &self.folder.node())
    }
}
