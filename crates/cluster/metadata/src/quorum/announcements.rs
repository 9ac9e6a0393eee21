//! A node remembers which changes of the metadata it has heard of and still lacks.
//! [`super::announce_settings`] says why.

use std::time::Duration;

use parking_lot::Mutex;

use super::contact::SESSION_TIMEOUT;

#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// The versions that this node has lately heard of, and did not have then. They expire, because
    /// a ping can name an entry that a later leader discards. A version that still matters is in
    /// the next ping.
    versions: Mutex<Vec<Announced>>,
    /// The node holds the write lock while it asks to be fenced for a stop. It keeps its contact
    /// then, but gets no announcement.
    pub(super) shutdown_lock: tokio::sync::RwLock<()>,
}

#[derive(Debug)]
struct Announced {
    version: u64,
    expires: Duration,
}

impl Announcements {
    /// Records that another node has the metadata `version`, while this one has `local_version`.
    pub(super) fn record(&self, version: u64, local_version: u64, now: Duration) {
        let mut versions = self.versions.lock();
        versions.retain(|announced| announced.version > local_version && announced.expires > now);
        if version > local_version {
            versions.push(Announced {
                version,
                expires: now + SESSION_TIMEOUT,
            });
        }
    }

    /// The newest version that has not expired, or 0.
    pub(super) fn newest_version(&self, now: Duration) -> u64 {
        let versions = self.versions.lock();
        versions
            .iter()
            .filter(|announced| announced.expires > now)
            .map(|announced| announced.version)
            .max()
            .unwrap_or(0)
    }
}
