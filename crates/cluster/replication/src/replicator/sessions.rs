//! The sessions of all followers. A follower has one session with this node, which its next one replaces.

use std::collections::HashMap;
use std::sync::Arc;

use metadata::NodeId;
use parking_lot::Mutex;

use crate::partition::session::Session;

/// The sessions by follower.
#[derive(Debug, Default)]
pub(super) struct Sessions(Mutex<HashMap<NodeId, Arc<Session>>>);

impl Sessions {
    /// Registers a follower's new session, and ends its previous one. Returns `None` if a newer process of that follower has a
    /// session.
    pub fn begin(&self, session: Arc<Session>) -> Option<Arc<Session>> {
        let mut sessions = self.0.lock();
        if sessions
            .get(&session.node())
            .is_some_and(|known| known.node_epoch() > session.node_epoch())
        {
            return None;
        }
        let before = sessions.insert(session.node(), session.clone());
        drop(sessions);

        if let Some(before) = before {
            before.end();
        }
        Some(session)
    }

    /// Ends the sessions of processes that were replaced, or whose node left the cluster.
    pub fn end_older(&self, epoch_of: impl Fn(NodeId) -> Option<i64>) {
        let mut ended = Vec::new();
        self.0.lock().retain(|node, session| {
            let stays = epoch_of(*node).is_some_and(|epoch| session.node_epoch() >= epoch);
            if !stays {
                ended.push(session.clone());
            }
            stays
        });
        for session in &ended {
            session.end();
        }
    }

    pub fn end_all(&self) {
        let sessions = std::mem::take(&mut *self.0.lock());
        for session in sessions.values() {
            session.end();
        }
    }
}
