//! The key that makes this node a member of its cluster, and the end of that membership.
//!
//! A removed node writes a marker file first, and then deletes its keys. A start that finds the
//! marker ignores whatever a crash has left of them.

use super::SecurityGuard;
use crate::error::SetupError;
use crate::security_dir::{ReadableBy, write_if_changed};

impl SecurityGuard {
    /// Whether the cluster's own CA certifies the key that this node shows to other nodes.
    #[must_use]
    pub fn has_managed_key(&self) -> bool {
        self.listeners
            .iter()
            .any(|listener| listener.is_inter_broker && listener.settings.uses_cluster_ca())
    }

    /// The id of the key that this node presents to other nodes, if the cluster's own CA certifies
    /// it. `None` if the operator provides it: other nodes and services may then have the same key,
    /// so only the operator can withdraw it.
    #[must_use]
    pub fn managed_key_id(&self) -> Option<String> {
        let listener = self
            .listeners
            .iter()
            .find(|listener| listener.is_inter_broker && listener.settings.uses_cluster_ca())?;
        let tls_configs = listener.keyring.as_ref()?.tls_configs.load();
        tls_configs
            .material
            .chain
            .first()
            .map(|leaf| leaf.key_id.clone())
    }

    /// Deletes the node's key and the CA's key from the security directory, after the node has left
    /// its cluster. The file in `cluster.authority.location` belongs to the operator, and stays.
    pub fn delete_keys(&self) -> Result<(), SetupError> {
        // The periodic certificate check would issue a new key.
        let _check_lock = self.last_certificate_check.lock();
        if self.authority.swap(None).is_none() {
            return Ok(());
        }

        // The marker comes first, so that a start after a crash finishes the deletion.
        write_if_changed(
            &self.env,
            &self.security_dir.removal_marker_file(),
            b"removed\n",
            ReadableBy::Everybody,
        )?;
        self.delete_keys_if_removed()
    }

    /// Deletes the node's key and the CA's key from the security directory, if the marker file says
    /// that the node was removed from its cluster.
    pub(super) fn delete_keys_if_removed(&self) -> Result<(), SetupError> {
        if !self
            .env
            .disk
            .exists(&self.security_dir.removal_marker_file())
        {
            return Ok(());
        }

        // With `cluster.authority.location`, the CA's file is the operator's, even if it is in this
        // directory.
        if self.config.authority_location.is_none() {
            self.security_dir
                .remove(&self.env, &self.security_dir.ca_key_file())?;
        }
        self.security_dir
            .remove(&self.env, &self.security_dir.node_key_file())
    }
}
