//! The sessions of all followers. A follower has one session with this node, which its next one
//! replaces.

use std::collections::HashMap;
use std::sync::Arc;

use metadata::NodeId;
use parking_lot::Mutex;

use crate::partition::session::FetchSession;

/// The sessions by follower.
#[derive(Debug, Default)]
pub(super) struct FetchSessions(Mutex<HashMap<NodeId, Arc<FetchSession>>>);

impl FetchSessions {
    /// Registers a follower's new session, and closes its previous one. Returns `None` if the
    /// follower already has a session with a newer broker epoch.
    pub fn register(&self, session: Arc<FetchSession>) -> Option<Arc<FetchSession>> {
        let mut sessions = self.0.lock();
        if sessions
            .get(&session.node())
            .is_some_and(|existing| existing.broker_epoch() > session.broker_epoch())
        {
            return None;
        }
        let previous = sessions.insert(session.node(), session.clone());
        drop(sessions);

        if let Some(previous) = previous {
            previous.close();
        }
        Some(session)
    }

    /// Closes the sessions with a stale broker epoch, and those of nodes that left the cluster, for
    /// which `broker_epoch_of` returns `None`.
    pub fn close_stale(&self, broker_epoch_of: impl Fn(NodeId) -> Option<i64>) {
        let mut stale = Vec::new();
        self.0.lock().retain(|node, session| {
            let is_current =
                broker_epoch_of(*node).is_some_and(|epoch| session.broker_epoch() >= epoch);
            if !is_current {
                stale.push(session.clone());
            }
            is_current
        });
        for session in &stale {
            session.close();
        }
    }

    pub fn close_all(&self) {
        let sessions = std::mem::take(&mut *self.0.lock());
        for session in sessions.values() {
            session.close();
        }
    }
}
