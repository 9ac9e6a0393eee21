//! Serves the requests for messages of shared subscriptions, at the leader of a partition.
//!
//! The requests of all nodes for one queue wait here, and [`super::turns`] says whose turn it is.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::config::MqttMappingRule;
use broker::entries::Entry;
use broker::queues::{
    Leasable, Lease, LeaseSubscription, OrderingKeyHash, PartitionOrder, RecordSelector,
};
use broker::{NodeId, TopicRef};
use env::clock::{sleep, timeout};
use gateway::{Kind, Response, Result};

use super::client::ShardClient;
use super::rpc::{AwaitShared, LeaseShared, SharedInterest};
use super::turn_table::QueueTurns;
use crate::limits::{SHARED_IDLE_WAIT, SHARED_LEASE, SHARED_WAIT};
use crate::record::{key_filters_of, mqtt_topic_of};

/// The pause while a queue is being opened.
const QUEUE_OPEN_PAUSE: Duration = Duration::from_millis(2);

/// A node's request while it competes for a queue.
struct OpenRequest<'a> {
    client: &'a ShardClient,
    node: NodeId,
    partition: i32,
    credit: usize,
    selector: FilterSelector,
    subscription: Arc<LeaseSubscription>,
    queue_turns: Arc<QueueTurns>,
}

struct FilterSelector {
    mapping: MqttMappingRule,
    filter: Arc<str>,
}

impl RecordSelector for FilterSelector {
    fn matches(&self, _: i32, entry: &Entry) -> bool {
        names::matches(&self.filter, &mqtt_topic_of(&self.mapping, &entry.record()))
    }

    fn ordering_key(&self, _: &Entry) -> Option<OrderingKeyHash> {
        None
    }
}

impl ShardClient {
    /// Leases the share of `node` from the queue of a shared subscription. It waits up to
    /// `SHARED_WAIT` for the first record.
    pub(super) async fn lease_shared(
        self: Arc<Self>,
        node: NodeId,
        LeaseShared { interest, token }: LeaseShared,
    ) -> Result<Response> {
        let request = self.open_request(node, interest)?;
        let deadline = self.router.now() + SHARED_WAIT;
        loop {
            let time_left = deadline.saturating_sub(self.router.now());
            if time_left.is_zero() {
                return Ok(Response::default());
            }
            let Some(share) = timeout(time_left, request.wait_for_turn()).await else {
                return Ok(Response::default());
            };

            let lease = Lease::new(token, self.router.now() + SHARED_LEASE);
            let partitions = [request.partition];
            let order = PartitionOrder::Strict;
            let leased = request
                .subscription
                .lease(&partitions, order, &lease, share?, &request.selector)
                .await?;
            let Some(leased) = leased else {
                // The queue is still being opened.
                sleep(QUEUE_OPEN_PAUSE).await;
                continue;
            };

            request.record_lease(leased.len());
            if !leased.is_empty() {
                return Ok(Response::from(leased));
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Waits up to `SHARED_IDLE_WAIT` until it is the turn of `node`, and returns whether it is.
    pub(super) async fn await_shared(
        self: Arc<Self>,
        node: NodeId,
        AwaitShared(interest): AwaitShared,
    ) -> Result<bool> {
        let request = self.open_request(node, interest)?;
        let share = timeout(SHARED_IDLE_WAIT, request.wait_for_turn()).await;
        Ok(share.transpose()?.is_some())
    }

    fn open_request(&self, node: NodeId, interest: SharedInterest) -> Result<OpenRequest<'_>> {
        let SharedInterest {
            queue,
            demand,
            prefix,
            filter,
        } = interest;
        let id = queue.partition;
        let partition = self
            .replicas
            .topic(TopicRef::Id(id.topic_id()))?
            .leader_partition(id.number)?;
        let mapping = MqttMappingRule {
            prefix,
            topic: partition.id().topic.clone(),
        };

        let subscription = self
            .drivers
            .leases
            .subscribe(&queue.name, id.topic_id(), &[id.number])
            .map_err(|error| Kind::Busy.error(error))?;
        subscription.set_key_filters(key_filters_of(&mapping, [&*filter].into_iter()));

        let queue_turns = self.turn_table.turns_of(queue, &subscription);
        queue_turns.turns.lock().begin_request(node, demand);
        Ok(OpenRequest {
            client: self,
            node,
            partition: id.number,
            credit: demand.credit,
            selector: FilterSelector { mapping, filter },
            subscription,
            queue_turns,
        })
    }
}

impl OpenRequest<'_> {
    /// Waits until some of the queue's records fall to this request, and returns how many it may
    /// lease.
    async fn wait_for_turn(&self) -> Result<usize> {
        loop {
            let leasable = self
                .subscription
                .wait_until_leasable(self.partition)
                .await?;
            // Any node may take a redelivery. In a fixed rotation, a message that only one node's
            // members may read could fall to another node every time.
            let Leasable::New(available) = leasable else {
                return Ok(self.credit);
            };

            let mut turn_taken = pin!(self.queue_turns.turn_taken.notified());
            turn_taken.as_mut().enable();
            let now = self.client.router.now();
            let wait_time = {
                let turns = self.queue_turns.turns.lock();
                let share = turns.share_of(self.node, available, now);
                if share > 0 {
                    return Ok(share.min(self.credit));
                }
                turns.wait_time(now)
            };
            timeout(wait_time, turn_taken).await;
        }
    }

    fn record_lease(&self, count: usize) {
        let now = self.client.router.now();
        let QueueTurns {
            turns, turn_taken, ..
        } = &*self.queue_turns;
        turns.lock().record_lease(self.node, count, now);
        turn_taken.notify_waiters();
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let now = self.client.router.now();
        self.queue_turns.turns.lock().end_request(self.node, now);
    }
}
