//! Handles the requests of other nodes, at the leader of a partition or of a session shard.

use std::sync::Arc;

use broker::NodeId;
use env::clock::timeout;
use futures_util::future::join_all;
use gateway::limits::METADATA_PROPAGATION_TIME;
use gateway::link::Validity;
use gateway::{Disposition, Kind, Response, Result, unavailable};
use records::Offset;

use super::client::ShardClient;
use super::mapping;
use super::rpc::{Evict, MemberReturned, ReadinessRequest, Settle, ShardRequest, SharedQueue};
use super::sharing::SharedSubscriptions;
use crate::machine::{Reply, Request};

/// Registers this node's handlers for the requests in `rpc`.
pub(crate) fn serve(client: &Arc<ShardClient>, shares: &Arc<SharedSubscriptions>) {
    let router = &client.router;
    router.serve(client, ShardClient::handle_shard_request);
    router.link().serve(
        client,
        async |client: Arc<ShardClient>, request, validity: Validity| {
            let leasing = client.clone().lease_shared(validity.sender, request);
            client
                .router
                .response_pools()
                .lease(validity.sender, leasing)
                .await
        },
    );
    router
        .link()
        .serve(client, |client, request, validity: Validity| {
            client.await_shared(validity.sender, request)
        });
    router.serve(client, ShardClient::settle_all);
    router.serve(client, |client, Evict(tokens, reason)| async move {
        client.inboxes.evict(&tokens, reason).await;
        Ok(Response::default())
    });
    router.serve(
        shares,
        |shares,
         ReadinessRequest {
             generation,
             topic,
             names,
         }| async move { Ok(shares.member_readiness(generation, &topic, &names)) },
    );
    router.serve(shares, |shares, MemberReturned(generation)| async move {
        shares.record_member_return(generation);
        Ok(Response::default())
    });
}

impl ShardClient {
    /// Whether a session shard has offsets in a partition whose log may have been truncated. That
    /// is so if the partition has a newer leader epoch, and the shard's epoch is not known to be
    /// still valid. The shard is then about to move those offsets back.
    fn is_rewinding(&self, shard_index: i32) -> bool {
        let image = self.node().image();
        let mut is_rewinding = false;
        self.local_shards.inspect(shard_index, |shard| {
            is_rewinding = shard.epochs().any(|(id, shard_epoch)| {
                id.in_image(&image).is_some_and(|partition| {
                    partition.leader.is_some() && partition.leader_epoch.0 > shard_epoch
                }) && self.latest_valid_epoch(id, shard_epoch).is_none()
            });
        });
        is_rewinding
    }

    /// Handles a request to a shard that this node leads. Fails as unavailable while the shard is
    /// not ready, so that the caller retries.
    async fn handle_shard_request(
        self: Arc<Self>,
        ShardRequest(shard_index, request): ShardRequest,
    ) -> Result<Reply> {
        if let Request::Claim(_, claim) = request.without_epochs() {
            // Refuse the claim of a node that is not alive, because the shard would take the
            // session away again at once.
            let image = self.node().image();
            let node = image.broker(NodeId(claim.holder.node));
            let is_alive =
                node.is_some_and(|broker| broker.epoch == claim.holder.epoch && !broker.fenced);
            Kind::Unavailable.ensure(is_alive, "the cluster has not admitted the client's node")?;
        }

        // The replies to these requests depend on log offsets, which are wrong until the shard has
        // handled a truncation.
        let needs_offsets = matches!(
            request.without_epochs(),
            Request::Claim(..) | Request::Join(..) | Request::Starts(_) | Request::Retained { .. }
        );
        let reply = match request {
            _ if needs_offsets && self.is_rewinding(shard_index) => Reply::Later,
            Request::Retained { .. } => self.call_after_barrier(shard_index, request).await,
            _ => self.local_shards.call(shard_index, request).await,
        };

        match reply {
            Reply::Later => {
                // Wake the scan of the partitions, because a new shard is not ready before that has
                // run.
                self.scan_requested.send_replace(());
                Err(unavailable("the coordinator of the session is not ready"))
            }
            reply => Ok(reply.with_source_topics()),
        }
    }

    /// Retries a request for retained messages until the shard has read each partition up to the
    /// offset in the request's `barrier`. Until then, the shard replies `Behind`.
    async fn call_after_barrier(&self, shard_index: i32, mut request: Request) -> Reply {
        let started_at = self.router.now();
        let mut scan_advanced = self.scan_advanced.subscribe();
        loop {
            match self.local_shards.call(shard_index, request.clone()).await {
                Reply::Behind => self.scan_requested.send_replace(()),
                reply => return reply,
            }
            timeout(METADATA_PROPAGATION_TIME / 10, scan_advanced.changed()).await;
            // Stop waiting for partitions that are still not mapped to MQTT topics on this node.
            // The shard will never read them.
            if let Request::Retained { barrier, .. } = &mut request
                && self.router.now() > started_at + METADATA_PROPAGATION_TIME
            {
                barrier.retain(|(partition, _)| mapping::find(self.node(), *partition).is_some());
            }
        }
    }

    /// Applies the dispositions of leases to the queue of a shared subscription, and returns the
    /// first error.
    async fn settle_all(self: Arc<Self>, request: Settle) -> Result<Response> {
        let Settle {
            queue:
                SharedQueue {
                    name: queue,
                    partition: id,
                },
            dispositions,
        } = request;
        let id = records::delivery::QueueId {
            topic: id.topic,
            partition: id.number,
        };
        let settle = |(offset, token, disposition): (i64, i64, Disposition)| {
            self.drivers
                .leases
                .update_lease(&queue, id, Offset(offset), token, disposition.into())
        };
        // A lease that has ended is no failure: its message is with another member.
        let outcomes = join_all(dispositions.into_iter().map(settle))
            .await
            .into_iter();
        let mut errors = outcomes
            .filter_map(|result| result.err())
            .map(gateway::Error::from);
        errors
            .find(|error| !error.is(Kind::NotHeld))
            .map_or_else(|| Ok(Response::default()), Err)
    }
}
