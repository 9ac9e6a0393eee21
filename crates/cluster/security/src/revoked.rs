//! The keys whose certificates no longer count, for clients and nodes alike.
//!
//! The cluster metadata has the list. A starting node talks to other nodes before it has read that, so the folder has a copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use env::Env;

use crate::error::SetupError;
use crate::folder::{Folder, Readers, update};
use crate::limits::STORE_BYTES_MAX;

/// The subject of each revoked key, by the key's id.
pub(crate) type Subjects = BTreeMap<String, String>;

#[derive(Debug)]
pub(crate) struct RevokedKeys(pub(crate) ArcSwap<Subjects>);

impl RevokedKeys {
    /// Reads the copy in the folder, which has one id on each line.
    pub(crate) fn load(env: &Env, folder: &Folder) -> RevokedKeys {
        let bytes = env.disk.read(&folder.revoked_keys(), STORE_BYTES_MAX).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let keys = text.lines().map(|id| (id.to_owned(), String::new()));
        RevokedKeys(ArcSwap::new(Arc::new(keys.collect())))
    }

    pub(crate) fn contains(&self, key_id: &str) -> bool {
        self.0.load().contains_key(key_id)
    }

    /// Writes the copy in the folder.
    pub(crate) fn save(&self, env: &Env, folder: &Folder) -> Result<(), SetupError> {
        let path = folder.revoked_keys();
        let text: String = self.0.load().keys().flat_map(|id| [id.as_str(), "\n"]).collect();
        if text.is_empty() && !env.disk.exists(&path) {
            return Ok(());
        }

        folder.create(env)?;
        update(env, &path, text.as_bytes(), Readers::Everybody)
    }
}
