//! The sessions of all followers, and their Fetch. A follower has one session with this node, which its next one replaces.

use std::collections::HashMap;
use std::sync::Arc;

use client::ReplicaFetch;
use metadata::NodeId;
use parking_lot::Mutex;

use super::Replicator;
use crate::partition::session::{AnswerPart, Find, Session, Transport};

/// What a follower gets.
#[derive(Debug)]
pub struct FollowerAnswer {
    /// The session, for the next fetch.
    pub session_id: i32,
    /// The partitions with news.
    pub parts: Vec<AnswerPart>,
}

/// Why a fetch was refused as a whole. The follower starts a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerRefusal {
    /// There is no such session.
    SessionNotFound,
    /// A fetch of this session was lost.
    InvalidSessionEpoch,
}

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

    /// Finds the session that a fetch continues, and checks its session epoch.
    fn resume(&self, fetch: &ReplicaFetch) -> Result<Arc<Session>, FollowerRefusal> {
        let known = self.0.lock().get(&NodeId(fetch.node)).cloned();
        let session = known
            .filter(|it| {
                it.transport == Transport::Fetch(fetch.session_id)
                    && it.node_epoch() == fetch.node_epoch
            })
            .ok_or(FollowerRefusal::SessionNotFound)?;
        if !session.accept_fetch(fetch.session_epoch) {
            return Err(FollowerRefusal::InvalidSessionEpoch);
        }
        Ok(session)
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

impl Replicator {
    /// Serves a fetch of a follower. Waits up to `fetch.wait` for records.
    pub async fn serve(
        &self,
        fetch: ReplicaFetch,
        find: Find<'_>,
    ) -> Result<FollowerAnswer, FollowerRefusal> {
        let node = NodeId(fetch.node);
        if self.context.epoch_of(node) > Some(fetch.node_epoch) {
            return Err(FollowerRefusal::SessionNotFound);
        }

        let mut session_id = fetch.session_id;
        let session = if fetch.session_epoch == 0 {
            // Positive: 0 stands for no session. Random, so that it cannot be mistaken for one of an
            // earlier process.
            session_id =
                i32::try_from(self.context.env.random.next_u64() >> 33).unwrap_or(0).max(1);
            let session = Session::new(node, fetch.node_epoch, Transport::Fetch(session_id));
            self.sessions.begin(session).ok_or(FollowerRefusal::SessionNotFound)?
        } else {
            self.sessions.resume(&fetch)?
        };
        session.update(&fetch.forgotten, fetch.positions, find);

        let bytes_max = usize::try_from(fetch.bytes_max).unwrap_or(0).max(1);
        let end = (!fetch.wait.is_zero()).then(|| env::clock::sleep(fetch.wait));
        let parts = session.answer(&self.context, bytes_max, end, find).await;
        Ok(FollowerAnswer { session_id, parts: parts.ok_or(FollowerRefusal::SessionNotFound)? })
    }
}
