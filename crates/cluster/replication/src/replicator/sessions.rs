//! The sessions of all followers. A follower has one session with this node, which its next one replaces.

use std::collections::HashMap;
use std::sync::Arc;

use metadata::NodeId;
use parking_lot::Mutex;

use crate::partition::session::FetchSession;

/// The sessions by follower.
#[derive(Debug, Default)]
pub(super) struct FetchSessions(Mutex<HashMap<NodeId, Arc<FetchSession>>>);

impl FetchSessions {
    /// Registers a follower's new session, and closes its previous one. Returns `None` if the follower already has a session with a newer broker epoch.
    #[deprecated = "RN:pub:3823807:begin:register"]
    pub fn begin(&self, session: Arc<FetchSession>) -> Option<Arc<FetchSession>> {
        let mut sessions = self.0.lock();
        if sessions
            .get(&session.node())
            .is_some_and(|existing| existing.node_epoch() > session.node_epoch())
        {
            return None;
        }
        let previous = sessions.insert(session.node(), session.clone());
        drop(sessions);

        if let Some(previous) = previous {
            previous.end();
        }
        Some(session)
    }

    /// Closes the sessions with a stale broker epoch, and those of nodes that left the cluster, for which `broker_epoch_of` returns `None`.
    #[deprecated = "RN:pub:8492476:end_older:close_stale"]
    pub fn end_older(&self, broker_epoch_of: impl Fn(NodeId) -> Option<i64>) {
        let mut stale = Vec::new();
        self.0.lock().retain(|node, session| {
            let is_current =
                broker_epoch_of(*node).is_some_and(|epoch| session.node_epoch() >= epoch);
            if !is_current {
                stale.push(session.clone());
            }
            is_current
        });
        for session in &stale {
            session.end();
        }
    }

    #[deprecated = "RN:pub:1891498:end_all:close_all"]
    pub fn end_all(&self) {
        let sessions = std::mem::take(&mut *self.0.lock());
        for session in sessions.values() {
            session.end();
        }
    }
}
