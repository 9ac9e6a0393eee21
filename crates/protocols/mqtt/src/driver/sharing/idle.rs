//! The long request with which a node waits for the next message of an idle queue.

use std::pin::pin;

use gateway::limits::NODE_TIMEOUT;

use super::SharedSubscription;
use crate::driver::client::ShardClient;
use crate::driver::mapping;
use crate::driver::rpc::{AwaitShared, SharedQueue};
use crate::driver::turns::Demand;
use crate::limits::SHARED_IDLE_WAIT;

impl SharedSubscription {
    /// Waits at the leader of an idle queue for its next message. Returns true if none has come for
    /// `SHARED_IDLE_WAIT`. Returns false as soon as there may be one, or the request is outdated.
    pub(super) async fn stays_idle(
        &self,
        shard_client: &ShardClient,
        queue: &SharedQueue,
        demand: Demand,
    ) -> bool {
        let id = queue.partition;
        let node = shard_client.node();
        let leadership = || {
            let image = node.image();
            let partition = id.in_image(&image)?;
            Some((partition.leader?, partition.leader_epoch))
        };
        let mut cluster_changes = self.cluster_changes.clone();
        cluster_changes.mark_unchanged();
        let (Some((leader, epoch)), Some(mapped)) = (leadership(), mapping::find(node, id)) else {
            return false;
        };

        let until_outdated = async {
            loop {
                let mut members_changed = pin!(self.freed.notified());
                members_changed.as_mut().enable();
                let has_same_mapping = mapping::find(node, id)
                    .is_some_and(|current| current.mapping == mapped.mapping);
                if !self.has_members() || !has_same_mapping || leadership() != Some((leader, epoch))
                {
                    return;
                }
                tokio::select! {
                    () = members_changed => {}
                    // The channel closes only when the node stops.
                    changed = cluster_changes.changed() => if changed.is_err() { return },
                }
            }
        };

        // `call_leader` would wake several times a second to look for a new leader.
        let request = AwaitShared(self.interest(queue, &mapped, demand));
        let time_limit = SHARED_IDLE_WAIT + NODE_TIMEOUT;
        tokio::select! {
            has_message = shard_client.router.call_node(leader, &request, time_limit) => {
                matches!(has_message, Ok(false))
            }
            () = until_outdated => false,
        }
    }
}
