//! The keys whose certificates no longer count, for clients and nodes alike.
//!
//! The cluster metadata has the list. A starting node talks to other nodes before it has read that,
//! so the security directory has a copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use env::Env;

use crate::error::SetupError;
use crate::limits::STORE_BYTES_MAX;
use crate::security_dir::{ReadableBy, SecurityDir, write_if_changed};

/// The subject of each revoked key, by the key's id.
pub(crate) type SubjectsByKeyId = BTreeMap<String, String>;

#[derive(Debug)]
pub(crate) struct RevokedKeys(pub(crate) ArcSwap<SubjectsByKeyId>);

impl RevokedKeys {
    /// Reads the copy in the security directory, which has one id on each line.
    pub(crate) fn load(env: &Env, security_dir: &SecurityDir) -> RevokedKeys {
        let bytes = env
            .disk
            .read(&security_dir.revoked_keys_file(), STORE_BYTES_MAX)
            .unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let keys = text.lines().map(|id| (id.to_owned(), String::new()));
        RevokedKeys(ArcSwap::new(Arc::new(keys.collect())))
    }

    pub(crate) fn contains(&self, key_id: &str) -> bool {
        self.0.load().contains_key(key_id)
    }

    /// Writes the revoked key ids to the security directory, for a start that has not read the
    /// metadata yet. Creates no file while there are none.
    pub(crate) fn save(&self, env: &Env, security_dir: &SecurityDir) -> Result<(), SetupError> {
        let path = security_dir.revoked_keys_file();
        let text: String = self
            .0
            .load()
            .keys()
            .flat_map(|id| [id.as_str(), "\n"])
            .collect();
        if text.is_empty() && !env.disk.exists(&path) {
            return Ok(());
        }

        security_dir.create(env)?;
        write_if_changed(env, &path, text.as_bytes(), ReadableBy::Everybody)
    }
}
