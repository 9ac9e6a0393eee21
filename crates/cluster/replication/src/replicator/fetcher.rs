//! The task that copies all partitions of one leader. It connects again whenever the connection ends.

use std::sync::Arc;
use std::time::Duration;

use metadata::NodeId;

use super::copies::FollowedPartitions;
use super::network::Network;
use crate::partition::context::{Context, Inbox};

/// Waits between attempts to connect. The first attempt after a loss follows at once.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Copies partitions from one leader.
pub(super) struct Fetcher {
    leader: NodeId,
    pub inbox: Arc<Inbox>,
    pub context: Arc<Context>,
    pub network: Arc<dyn Network>,
    /// An answer of the leader resets it.
    pub backoff: Duration,
}

/// The address and the broker epoch of a connection to the leader. The connection ends when one of them changes.
pub(super) struct Route {
    pub address: String,
    pub node_epoch: i64,
}

impl Fetcher {
    pub fn new(leader: NodeId, context: Arc<Context>, network: Arc<dyn Network>) -> Fetcher {
        Fetcher {
            leader,
            inbox: context.fetcher(leader),
            context,
            network,
            backoff: Duration::ZERO,
        }
    }

    /// Copies from the leader while any partition follows it, and reconnects with a backoff. Runs until aborted.
    pub async fn run(mut self) {
        let mut copies = FollowedPartitions::new(self.leader, self.context.clone());
        loop {
            copies.notice(self.inbox.take());
            let Some(route) = self.route().filter(|_| !copies.is_empty()) else {
                self.inbox.woken().await;
                continue;
            };

            if let Err(error) = self.stream(&route, &mut copies).await {
                tracing::debug!(leader = %self.leader, %error, "copying was interrupted");
            }

            // The metadata may say that the leader is back, or elsewhere.
            self.backoff = match env::clock::timeout(self.backoff, self.inbox.woken()).await {
                Some(()) => Duration::ZERO,
                None => env::doubled(self.backoff, BACKOFF_MAX, 1).max(BACKOFF_MIN),
            };
        }
    }

    /// How to connect to the leader now. `None` if its address is unknown, or this node is not registered yet.
    fn route(&self) -> Option<Route> {
        Some(Route {
            address: self.context.address_of(self.leader)?,
            node_epoch: Some(self.context.own_epoch()).filter(|epoch| *epoch >= 0)?,
        })
    }

    /// Whether a connection that was made with `route` is still the right one.
    pub fn is_current(&self, route: &Route) -> bool {
        let nodes = self.context.nodes.load();
        nodes.own_epoch == route.node_epoch
            && nodes.peers.get(&self.leader).is_some_and(|peer| peer.address == route.address)
    }
}
