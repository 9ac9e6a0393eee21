//! Decides which node's request gets the next messages of a shared subscription's queue.
//!
//! The leader deals new messages to the nodes in turn, in proportion to their members with credit.
//! Otherwise the node with the shortest round trip would take them all. A node keeps its turns for
//! a moment between two requests, and loses them when its credit is used up.
//!
//! It does no I/O, and the caller passes the time.

use std::collections::BTreeMap;
use std::time::Duration;

use broker::NodeId;
use serde::{Deserialize, Serialize};

/// How long a node keeps its turns after its request has ended. It covers a round trip, and is the
/// longest that a message waits for a node that does not ask again.
const RETURN_GRACE: Duration = Duration::from_millis(100);

/// The virtual time that one message takes at a node with one member.
const TURN_LENGTH: u64 = 1 << 16;

/// What the members of a shared subscription at one node can take.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Demand {
    /// The members that have credit.
    pub members: usize,
    /// Their total credit, in messages.
    pub credit: usize,
}

/// The nodes that compete for one queue.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    nodes: BTreeMap<NodeId, Contender>,
    /// The virtual time of the earliest turn. A node that has been away goes on from here, so it
    /// cannot save up turns.
    virtual_now: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Contender {
    demand: Demand,
    /// The virtual time of its next turn.
    next_turn: u64,
    open_requests: usize,
    /// Without a request, it competes until this time.
    expected_until: Duration,
}

impl Contender {
    fn competes(&self, now: Duration) -> bool {
        self.demand.credit > 0 && (self.open_requests > 0 || now < self.expected_until)
    }

    fn take(&mut self, count: usize) {
        let members = self.demand.members.max(1) as u64;
        self.next_turn += count as u64 * TURN_LENGTH.div_ceil(members);
        self.demand.credit = self.demand.credit.saturating_sub(count);
    }
}

impl Turns {
    pub(crate) fn begin_request(&mut self, node: NodeId, demand: Demand) {
        let contender = self.nodes.entry(node).or_default();
        contender.demand = demand;
        contender.next_turn = contender.next_turn.max(self.virtual_now);
        contender.open_requests += 1;
    }

    pub(crate) fn end_request(&mut self, node: NodeId, now: Duration) {
        if let Some(contender) = self.nodes.get_mut(&node) {
            contender.open_requests -= 1;
            contender.expected_until = now + RETURN_GRACE;
        }
    }

    /// How many of the next `available` messages fall to `node`.
    pub(crate) fn share_of(&self, node: NodeId, available: usize, now: Duration) -> usize {
        let mut contenders = Vec::from_iter(self.contenders(now));
        let total_credit: usize = contenders.iter().map(|(_, node)| node.demand.credit).sum();
        if available >= total_credit || contenders.len() == 1 {
            // Nobody can take a message from another node.
            return self.nodes.get(&node).map_or(0, |node| node.demand.credit);
        }

        let mut share = 0;
        for _ in 0..available {
            let with_credit = contenders
                .iter_mut()
                .filter(|(_, node)| node.demand.credit > 0);
            if let Some((id, next)) = with_credit.min_by_key(|(_, node)| node.next_turn) {
                next.take(1);
                share += usize::from(*id == node);
            }
        }
        share
    }

    /// Records that `node` has leased `count` messages.
    pub(crate) fn record_lease(&mut self, node: NodeId, count: usize, now: Duration) {
        let Some(contender) = self.nodes.get_mut(&node) else {
            return;
        };
        contender.take(count);

        let own_turn = contender.next_turn;
        let turns = self.contenders(now).map(|(_, node)| node.next_turn);
        self.virtual_now = self.virtual_now.max(turns.fold(own_turn, u64::min));
    }

    /// How long a request waits for its turn before it looks again: until the first node that is
    /// between two requests loses its turns.
    pub(crate) fn wait_time(&self, now: Duration) -> Duration {
        self.contenders(now)
            .filter(|(_, node)| node.open_requests == 0)
            .map(|(_, node)| node.expected_until.saturating_sub(now))
            .fold(RETURN_GRACE, Duration::min)
    }

    fn contenders(&self, now: Duration) -> impl Iterator<Item = (NodeId, Contender)> {
        let nodes = self.nodes.iter().map(|(id, node)| (*id, *node));
        nodes.filter(move |(_, node)| node.competes(now))
    }
}

#[cfg(test)]
mod tests;
