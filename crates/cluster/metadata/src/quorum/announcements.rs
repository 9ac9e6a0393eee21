//! A node remembers which changes of the metadata it has heard of and still lacks. [`super::announce`] says why.

use std::time::Duration;

use parking_lot::Mutex;

use super::contact::SESSION_SILENCE;

#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// The versions that this node has lately heard of, and did not have then. They expire, because a ping can name an entry that
    /// a later leader discards. A version that still matters is in the next ping.
    versions: Mutex<Vec<Announced>>,
    /// The node holds the write lock while it asks to be fenced for a stop. It keeps its contact then, but gets no announcement.
    pub(super) own_fence: tokio::sync::RwLock<()>,
}

#[derive(Debug)]
struct Announced {
    version: u64,
    expires: Duration,
}

impl Announcements {
    /// Notes that another node has `version`, while this one has `own_version`.
    pub(super) fn note(&self, version: u64, own_version: u64, now: Duration) {
        let mut versions = self.versions.lock();
        versions.retain(|it| it.version > own_version && it.expires > now);
        if version > own_version {
            versions.push(Announced { version, expires: now + SESSION_SILENCE });
        }
    }

    /// The newest version that has not expired, or 0.
    pub(super) fn newest(&self, now: Duration) -> u64 {
        let versions = self.versions.lock();
        versions.iter().filter(|it| it.expires > now).map(|it| it.version).max().unwrap_or(0)
    }
}
