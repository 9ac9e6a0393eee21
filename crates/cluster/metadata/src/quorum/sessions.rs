//! The leader's sessions with the other nodes: which of them answer the pings of [`super::pings`].
//!
//! A node is gone if its connection closes and its address refuses a new one. Otherwise it may be
//! silent for [`SESSION_TIMEOUT`]. Pings have a connection of their own and are answered from
//! memory, so a slow disk does not look like a lost node. A node counts as silent if it reports a
//! hung disk, or takes no metadata ([`super::stall`]).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::contact::SESSION_TIMEOUT;
use super::messages::{Echo, Pong, WireVote};
use crate::ids::NodeId;

/// The sessions. The lock is held for a look-up.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    by_node: Mutex<BTreeMap<NodeId, Session>>,
    /// Wakes the leader's task when a node is gone or back.
    pub(super) changed: Notify,
    /// The leader sends no pings before this time.
    paused_until: Mutex<Duration>,
}

/// A session with one node. Times are on the leader's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    /// When the node was last known to run.
    heard_at: Duration,
    /// When the newest ping was sent that the node answered as a follower of this leader.
    pub(super) followed_at: Option<Duration>,
    /// The node's clock in its newest answer, and when that arrived.
    pub(super) last_response: Option<(u64, Duration)>,
    has_exited: bool,
}

impl Session {
    pub(super) fn is_expired(&self, now: Duration) -> bool {
        self.has_exited || self.silent_for(now) >= SESSION_TIMEOUT
    }

    /// Whether the node has answered this leader, and still does.
    pub(super) fn is_responsive(&self, now: Duration) -> bool {
        self.last_response.is_some() && !self.is_expired(now)
    }

    /// How long the node has been silent.
    pub(super) fn silent_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.heard_at)
    }

    pub(super) fn followed_at(&self) -> Option<Duration> {
        self.followed_at
    }
}

impl Sessions {
    /// Forgets all heartbeat sessions, because this node has just become the quorum's leader.
    /// `old_leader` is the previous leader and when it was last heard; its session timeout counts
    /// from then.
    pub(super) fn restart(&self, old_leader: Option<(NodeId, Duration)>) {
        let mut sessions = self.by_node.lock();
        sessions.clear();
        if let Some((node, heard_at)) = old_leader {
            sessions.insert(
                node,
                Session {
                    heard_at,
                    followed_at: None,
                    last_response: None,
                    has_exited: false,
                },
            );
        }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<Session> {
        self.by_node.lock().get(&node).copied()
    }

    /// Stops the pings. The nodes cannot answer meanwhile, so that time does not count as their
    /// silence.
    pub(super) fn pause_until(&self, end: Duration) {
        *self.paused_until.lock() = end;
        for session in self.by_node.lock().values_mut() {
            session.heard_at = end;
        }
    }

    pub(super) fn is_paused(&self, now: Duration) -> bool {
        now < *self.paused_until.lock()
    }

    /// Starts a session with a node that has none.
    pub(super) fn begin(&self, node: NodeId, now: Duration) {
        let new = Session {
            heard_at: now,
            followed_at: None,
            last_response: None,
            has_exited: false,
        };
        self.by_node.lock().entry(node).or_insert(new);
    }

    /// Notes that a message of the node arrived. That revives a session that was gone, because a
    /// new process may have replaced the old one.
    pub(super) fn record_message(&self, node: NodeId, now: Duration) {
        if let Some(session) = self.by_node.lock().get_mut(&node)
            && session.has_exited
        {
            session.heard_at = now;
            session.has_exited = false;
        }
    }

    /// Notes that the node's process has ended, and wakes the leader's task.
    pub(super) fn record_exit(&self, node: NodeId) {
        let had_exited = match self.by_node.lock().get_mut(&node) {
            Some(session) => {
                // The next process has another clock.
                session.last_response = None;
                std::mem::replace(&mut session.has_exited, true)
            }
            None => true,
        };
        if !had_exited {
            self.changed.notify_one();
        }
    }

    /// Records a node's response to a ping of the quorum's leader. Returns whether its session had
    /// expired.
    ///
    /// The node counts as following this leader unless it has a higher vote. `leader_vote` is
    /// `None` if the node may not vote, and so cannot confirm a leader.
    pub(super) fn record_pong(
        &self,
        node: NodeId,
        sent_at: Duration,
        now: Duration,
        pong: &Pong,
        leader_vote: Option<WireVote>,
    ) -> bool {
        let mut sessions = self.by_node.lock();
        let Some(session) = sessions.get_mut(&node) else {
            return false;
        };
        let is_first = session.followed_at.is_none();
        let was_expired = session.is_expired(now);
        session.heard_at = now;
        session.has_exited = false;
        session.last_response = Some((pong.clock_ms, now));

        match leader_vote {
            Some(leader_vote)
                if (pong.vote.term, pong.vote.node) <= (leader_vote.term, leader_vote.node) =>
            {
                session.followed_at = Some(sent_at);
            }
            Some(_) => {}
            None => session.followed_at = None,
        }

        drop(sessions);
        // Wake the leader's loop, because this node may complete its majority.
        if is_first && leader_vote.is_some() {
            self.changed.notify_one();
        }
        was_expired
    }

    /// The echo for the next ping to `node`, from which that computes how long its contact lasts.
    /// `majority_time` is when a majority last followed this leader.
    pub(super) fn echo(&self, node: NodeId, majority_time: Option<Duration>) -> Option<Echo> {
        let (clock_ms, arrived_at) = self.get(node)?.last_response?;
        let lag = arrived_at.saturating_sub(majority_time?);
        Some(Echo {
            clock_ms,
            lag_ms: u64::try_from(lag.as_millis()).unwrap_or(u64::MAX),
        })
    }
}
