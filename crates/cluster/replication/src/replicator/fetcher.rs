//! The task that fetches all partitions of one leader. It connects again whenever the connection
//! ends.

use std::sync::Arc;
use std::time::Duration;

use metadata::NodeId;

use super::followed::FollowedPartitions;
use super::network::Network;
use crate::partition::context::{FetcherTask, ReplicationContext, WorkQueue};

/// Waits between attempts to connect. The first attempt after a loss follows at once.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Fetches partitions from one leader.
pub(super) struct Fetcher {
    leader: NodeId,
    pub work_queue: Arc<WorkQueue<FetcherTask>>,
    pub context: Arc<ReplicationContext>,
    pub network: Arc<dyn Network>,
    /// A response of the leader resets it.
    pub backoff: Duration,
}

/// The leader's address and this node's broker epoch, with which a connection was made. The
/// connection ends when one of them changes.
pub(super) struct ConnectionParams {
    pub address: String,
    pub local_broker_epoch: i64,
}

impl Fetcher {
    pub fn new(
        leader: NodeId,
        context: Arc<ReplicationContext>,
        network: Arc<dyn Network>,
    ) -> Fetcher {
        Fetcher {
            leader,
            work_queue: context.fetcher_queue(leader),
            context,
            network,
            backoff: Duration::ZERO,
        }
    }

    /// Fetches from the leader while any partition follows it, and reconnects with a backoff. Runs
    /// until aborted.
    pub async fn run(mut self) {
        let mut partitions = FollowedPartitions::new(self.leader, self.context.clone());
        loop {
            partitions.apply_tasks(self.work_queue.take_all());
            let Some(params) = self.connection_params().filter(|_| !partitions.is_empty()) else {
                self.work_queue.wait_for_wakeup().await;
                continue;
            };

            if let Err(error) = self.run_stream(&params, &mut partitions).await {
                tracing::debug!(leader = %self.leader, %error, "copying was interrupted");
            }

            // A wakeup ends the backoff: the metadata may say that the leader is back, or has a new
            // address.
            self.backoff =
                match env::clock::timeout(self.backoff, self.work_queue.wait_for_wakeup()).await {
                    Some(()) => Duration::ZERO,
                    None => env::exponential_backoff(self.backoff, BACKOFF_MAX, 1).max(BACKOFF_MIN),
                };
        }
    }

    /// How to connect to the leader now. `None` if its address is unknown, or this node is not
    /// registered yet.
    fn connection_params(&self) -> Option<ConnectionParams> {
        Some(ConnectionParams {
            address: self.context.address_of(self.leader)?,
            local_broker_epoch: Some(self.context.local_broker_epoch())
                .filter(|epoch| *epoch >= 0)?,
        })
    }

    /// Whether a connection that was made with `params` is still the right one.
    pub fn is_current(&self, params: &ConnectionParams) -> bool {
        let nodes = self.context.nodes.load();
        nodes.local_broker_epoch == params.local_broker_epoch
            && nodes
                .peers
                .get(&self.leader)
                .is_some_and(|peer| peer.address == params.address)
    }
}
