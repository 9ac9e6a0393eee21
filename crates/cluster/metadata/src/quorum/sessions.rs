//! The leader's sessions with the other nodes: which of them answer the pings of [`super::pings`].
//!
//! A node is gone if its connection closes and its address refuses a new one. Otherwise it may be silent
//! for [`SESSION_SILENCE`]. Pings have a connection of their own and are answered from memory, so a slow
//! disk does not look like a lost node. A node counts as silent if it reports a hung disk, or takes no metadata ([`super::stall`]).

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::contact::SESSION_SILENCE;
use super::messages::{Echo, Pong, WireVote};
use crate::ids::NodeId;

/// The sessions. The lock is held for a look-up.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    all: Mutex<BTreeMap<NodeId, Session>>,
    /// Wakes the leader's task when a node is gone or back.
    pub(super) changed: Notify,
    /// The leader sends no pings before this time.
    paused_until: Mutex<Duration>,
}

/// A session with one node. Times are on the leader's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Session {
    /// When the node was last known to run.
    heard: Duration,
    /// When the newest ping was sent that the node answered as a follower of this leader.
    pub(super) followed: Option<Duration>,
    /// The node's clock in its newest answer, and when that arrived.
    pub(super) answer: Option<(u64, Duration)>,
    is_gone: bool,
}

impl Session {
    pub(super) fn is_dead(&self, now: Duration) -> bool {
        self.is_gone || self.silence(now) >= SESSION_SILENCE
    }

    /// Whether the node has answered this leader, and still does.
    pub(super) fn answers(&self, now: Duration) -> bool {
        self.answer.is_some() && !self.is_dead(now)
    }

    /// How long the node has been silent.
    pub(super) fn silence(&self, now: Duration) -> Duration {
        now.saturating_sub(self.heard)
    }

    pub(super) fn followed(&self) -> Option<Duration> {
        self.followed
    }
}

impl Sessions {
    /// Forgets all sessions, for a new leader. `old_leader` names the previous one, and when it was last heard.
    pub(super) fn restart(&self, old_leader: Option<(NodeId, Duration)>) {
        let mut all = self.all.lock();
        all.clear();
        if let Some((node, heard)) = old_leader {
            all.insert(node, Session { heard, followed: None, answer: None, is_gone: false });
        }
    }

    pub(super) fn get(&self, node: NodeId) -> Option<Session> {
        self.all.lock().get(&node).copied()
    }

    /// Stops the pings. The nodes cannot answer meanwhile, so that time does not count as their silence.
    pub(super) fn pause_until(&self, end: Duration) {
        *self.paused_until.lock() = end;
        for session in self.all.lock().values_mut() {
            session.heard = end;
        }
    }

    pub(super) fn is_paused(&self, now: Duration) -> bool {
        now < *self.paused_until.lock()
    }

    /// Starts a session with a node that has none.
    pub(super) fn begin(&self, node: NodeId, now: Duration) {
        let new = Session { heard: now, followed: None, answer: None, is_gone: false };
        self.all.lock().entry(node).or_insert(new);
    }

    /// Notes that a message of the node arrived. That revives a session that was gone, because a new process may have replaced
    /// the old one.
    pub(super) fn heard(&self, node: NodeId, now: Duration) {
        if let Some(session) = self.all.lock().get_mut(&node)
            && session.is_gone
        {
            session.heard = now;
            session.is_gone = false;
        }
    }

    /// Notes that the node's process has ended, and wakes the leader's task.
    pub(super) fn gone(&self, node: NodeId) {
        let was_gone = match self.all.lock().get_mut(&node) {
            Some(session) => {
                // The next process has another clock.
                session.answer = None;
                std::mem::replace(&mut session.is_gone, true)
            }
            None => true,
        };
        if !was_gone {
            self.changed.notify_one();
        }
    }

    /// Notes the answer to a ping that was `sent` at that time. Returns whether the node had been out of reach. `own_vote` is
    /// this leader's vote, or `None` if the node may not vote, and so cannot confirm a leader.
    pub(super) fn answered(
        &self,
        node: NodeId,
        sent: Duration,
        now: Duration,
        pong: &Pong,
        own_vote: Option<WireVote>,
    ) -> bool {
        let mut all = self.all.lock();
        let Some(session) = all.get_mut(&node) else { return false };
        let is_first = session.followed.is_none();
        let was_dead = session.is_dead(now);
        session.heard = now;
        session.is_gone = false;
        session.answer = Some((pong.clock_ms, now));

        match own_vote {
            Some(own_vote)
                if (pong.vote.term, pong.vote.node) <= (own_vote.term, own_vote.node) =>
            {
                session.followed = Some(sent);
            }
            Some(_) => {}
            None => session.followed = None,
        }

        drop(all);
        if is_first && own_vote.is_some() {
            self.changed.notify_one();
        }
        was_dead
    }

    /// The echo for the next ping to `node`, from which that computes how long its contact lasts. `majority` is when a majority
    /// last followed this leader.
    pub(super) fn echo(&self, node: NodeId, majority: Option<Duration>) -> Option<Echo> {
        let (clock_ms, arrived) = self.get(node)?.answer?;
        let lag = arrived.saturating_sub(majority?);
        Some(Echo { clock_ms, lag_ms: u64::try_from(lag.as_millis()).unwrap_or(u64::MAX) })
    }
}
