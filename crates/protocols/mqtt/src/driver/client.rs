//! The client of the session shards, and this node's own shards and inboxes. It acts with a node's
//! permissions.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use broker::config::MqttMappingRule;
use broker::coordinator::partition_for;
use broker::internal::SESSIONS_TOPIC;
use broker::{NodeId, TopicImage};
use env::clock::sleep;
use futures_util::future::try_join_all;
use gateway::limits::CALL_TIME_MAX;
use gateway::{
    Eviction, InternalClient, Position, RequestDeadlines, Result, WriteFlow, incomplete_response,
};
use tokio::sync::watch;

use super::inbox::Inboxes;
use super::mapping::MappedPartition;
use super::rpc::{Evict, ShardRequest};
use super::shards::LocalShards;
use super::turn_table::TurnTable;
use crate::machine::{Page, PartitionOffsets, Reply, Request, SessionHolder};

/// How long a connection has to hand its session over. After that, the session goes on from its
/// last save.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(3);
/// The most attempts to tell an unresponsive node that it has lost sessions.
const EVICTIONS_MAX: usize = 200;

/// A [`InternalClient`] that reaches the shards too.
pub(crate) struct ShardClient {
    internal_client: Arc<InternalClient>,
    /// The shards that this node leads.
    pub local_shards: LocalShards,
    /// For each shard, the bytes of retained messages that this node may still store without a
    /// reservation, and until when. The lock is held for a look-up.
    pub(super) allowances:
        parking_lot::Mutex<std::collections::BTreeMap<i32, (usize, env::clock::Deadline)>>,
    /// Whose turn it is in the queues of shared subscriptions that this node leads.
    pub(super) turn_table: TurnTable,
    /// The connections that hold sessions.
    pub inboxes: Inboxes,
    /// Signalled when a request waits for the scan of a partition.
    pub scan_requested: watch::Sender<()>,
    /// Signalled when a scan has advanced.
    pub scan_advanced: watch::Sender<()>,
}

impl Deref for ShardClient {
    type Target = InternalClient;

    fn deref(&self) -> &InternalClient {
        &self.internal_client
    }
}

impl ShardClient {
    pub(crate) fn new(internal_client: Arc<InternalClient>) -> ShardClient {
        let sessions = LocalShards::new(internal_client.replicas.node.clone());
        ShardClient {
            turn_table: TurnTable::default(),
            internal_client,
            local_shards: sessions,
            allowances: Default::default(),
            inboxes: Default::default(),
            scan_requested: Default::default(),
            scan_advanced: Default::default(),
        }
    }

    /// Tells all connections with a session to end. Returns once they have released their sessions.
    pub(crate) async fn evict_all(&self, reason: Eviction) {
        self.inboxes.evict(&self.inboxes.tokens(), reason).await;
    }

    /// Waits until no shard of this node has a session task under way. A will whose task is
    /// interrupted would be published twice.
    pub(crate) async fn wait_for_session_tasks(&self) {
        loop {
            let mut is_busy = false;
            self.local_shards
                .inspect_all(|shard| is_busy |= shard.is_busy());
            if !is_busy {
                return;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// The end offsets of partitions. Every record acknowledged before the call is below them,
    /// unless an open transaction holds it back.
    pub(crate) async fn end_offsets(
        &self,
        partitions: &[MappedPartition],
    ) -> Result<PartitionOffsets> {
        self.list_offsets(partitions, Position::End).await
    }

    /// The offset of a position in each of the partitions.
    pub(crate) async fn list_offsets(
        &self,
        partitions: &[MappedPartition],
        position: Position,
    ) -> Result<PartitionOffsets> {
        let offsets = Vec::from_iter(
            partitions
                .iter()
                .map(|partition| self.resolve_offset(partition.id, position)),
        );
        let offsets = try_join_all(offsets).await?;
        Ok(partitions
            .iter()
            .map(|partition| partition.id)
            .zip(offsets)
            .collect())
    }

    /// The topic that a mapping names. It is created if it is missing.
    pub(crate) async fn ensure_mapped_topic(
        &self,
        mapping: &MqttMappingRule,
    ) -> Result<Arc<TopicImage>> {
        self.ensure_topic(
            &mapping.topic,
            self.replicas.create_mqtt_topic(&mapping.topic),
        )
        .await
    }

    /// Creates the topic of the session shards if it is missing.
    pub(crate) async fn ensure_shards(&self) -> Result<()> {
        self.ensure_topic(SESSIONS_TOPIC, self.replicas.auto_create(SESSIONS_TOPIC))
            .await
            .map(drop)
    }

    pub(crate) fn shard_of(&self, key: &str) -> Result<i32> {
        let count = self.topic(SESSIONS_TOPIC)?.partitions.len();
        Ok(partition_for(key, count.try_into().unwrap_or(1)).cast_signed())
    }

    /// Sends a request to the shard that owns `key`: a client id, a shared subscription or an MQTT
    /// topic name.
    pub(crate) async fn call(&self, key: &str, request: Request) -> Result<Reply> {
        self.call_shard(self.shard_of(key)?, request).await
    }

    /// Sends a request to the shard that owns `key` on behalf of a connection, and waits while the
    /// shard's disk is full.
    pub(crate) async fn call_with_backpressure(
        &self,
        flow: &WriteFlow,
        key: &str,
        request: Request,
    ) -> Result<Reply> {
        let shard_index = self.shard_of(key)?;
        flow.write((SESSIONS_TOPIC, shard_index), |deadlines| {
            self.call_shard_until(shard_index, request, deadlines)
        })
        .await
    }

    async fn call_shard(&self, shard_index: i32, request: Request) -> Result<Reply> {
        self.call_shard_until(
            shard_index,
            request,
            self.router.deadlines_after(CALL_TIME_MAX),
        )
        .await
    }

    /// Sends a request to the leader of shard `shard_index`, which is a partition of the sessions
    /// topic.
    ///
    /// The serialized requests and replies omit some fields, such as leader epochs. So these travel
    /// in an envelope, which this adds and removes.
    async fn call_shard_until(
        &self,
        shard_index: i32,
        request: Request,
        deadlines: RequestDeadlines,
    ) -> Result<Reply> {
        let request = request.with_epochs();
        let topic_partition = (SESSIONS_TOPIC.into(), shard_index);
        Ok(self
            .router
            .call_leader(
                &topic_partition,
                &ShardRequest(shard_index, request),
                deadlines,
            )
            .await?
            .unwrap_envelope())
    }

    /// Sends a request to all shards. There are none before MQTT is first used.
    pub(crate) async fn call_all_shards(&self, request: Request) -> Result<Vec<Reply>> {
        let count = self
            .node()
            .image()
            .topic(SESSIONS_TOPIC)
            .map_or(0, |topic| topic.partitions.len());
        try_join_all(
            (0..)
                .take(count)
                .map(|shard_index| self.call_shard(shard_index, request.clone())),
        )
        .await
    }

    /// Fetches the next page of retained messages that match `filter`, from all shards that can
    /// have some, and merges them by MQTT topic.
    ///
    /// Each shard first catches up to the log offsets in `barrier`. The page begins after the MQTT
    /// topic `after`.
    pub(crate) async fn fetch_retained(
        &self,
        filter: &str,
        after: &str,
        barrier: PartitionOffsets,
    ) -> Result<Page> {
        let request = Request::Retained {
            filter: filter.into(),
            after: after.to_owned(),
            barrier,
        };
        let replies = match self.shard_of(filter) {
            // A filter without wildcards names one MQTT topic, which only one shard can have.
            Ok(shard_index) if names::is_valid_topic(filter) => {
                vec![self.call_shard(shard_index, request).await?]
            }
            _ => self.call_all_shards(request).await?,
        };

        let mut merged = Page::default();
        for reply in replies {
            let Reply::Page(page) = reply else {
                return Err(incomplete_response());
            };
            merged.found.extend(page.found);
            merged.resume = merged.resume.into_iter().chain(page.resume).min();
        }

        // Each shard's page ends at its own `resume` topic. Cut the result at the earliest of
        // those, because that shard's later messages are still missing.
        merged.found.retain(|retained| {
            merged
                .resume
                .as_ref()
                .is_none_or(|last| retained.message.name <= *last)
        });
        merged
            .found
            .sort_unstable_by(|one, other| one.message.name.cmp(&other.message.name));
        Ok(merged)
    }

    /// Tells a connection to release its session. This is retried in the background if the
    /// connection's node does not confirm it soon.
    pub(crate) async fn evict(self: &Arc<ShardClient>, holder: SessionHolder, reason: Eviction) {
        let node = NodeId(holder.node);
        if !self.try_evict(node, vec![holder.token], reason).await {
            self.evict_later(node, vec![holder.token], reason);
        }
    }

    /// Keeps telling `node` in the background to end the connections with these tokens.
    ///
    /// A node that was frozen or cut off may still have connections whose sessions have moved
    /// elsewhere.
    pub(crate) fn evict_later(
        self: &Arc<ShardClient>,
        node: NodeId,
        tokens: Vec<u64>,
        reason: Eviction,
    ) {
        let shard_client = self.clone();
        self.spawn(async move {
            for _ in 0..EVICTIONS_MAX {
                if shard_client.try_evict(node, tokens.clone(), reason).await {
                    return;
                }
                sleep(EVICTION_TIMEOUT).await;
            }
        });
    }

    /// Tells `node` once to end the connections with these tokens. Returns whether it has confirmed
    /// that in time.
    async fn try_evict(&self, node: NodeId, tokens: Vec<u64>, reason: Eviction) -> bool {
        let request = Evict(tokens, reason);
        self.node().image().is_alive(node)
            && self
                .router
                .call_node(node, &request, EVICTION_TIMEOUT)
                .await
                .is_ok()
    }
}
