//! Hands out the free capacity of a queue that rejects messages at its limit.
//!
//! The leader of the queue's partition 0 owns that capacity. A publisher reserves some before it
//! appends, and releases it once a count of the queue includes its messages. Until then they may
//! count twice, so a rejection waits for the reservations that may be its only reason.
//!
//! Reservations are not stored. A new leader asks all nodes for those that their publishers still
//! hold.

use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use broker::topology::{Overflow, Queue};
use env::clock::{Deadline, timeout_at};
use futures_util::future::try_join_all;
use gateway::limits::CALL_TIME_MAX;
use gateway::link::{self, Validity};
use gateway::{Kind, Result, WriteFlow, unavailable};
use records::LeaderEpoch;
use serde::{Deserialize, Serialize};

use super::queue_manager::QueueManager;
use super::reservations::{Grant, QueueReservations, QueueSize};
use super::rpc::{Depth, QueueRequest};

/// How long a rejection waits for the release of other reservations.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a new leader waits for a node's reservations, before it checks who is still alive.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Reserves capacity for messages with these sizes, as far as they fit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ReserveCapacity {
    topic: TopicId,
    /// A random number. A repeated request replaces the reservation with that number.
    token: u64,
    sizes: Vec<i64>,
}
// The response says for each message whether it fits.
link::request!(ReserveCapacity, "amqp.reserve", IdempotentWrite, Data => Result<(Vec<bool>, Grant)>);

/// Asks a node how much capacity its publishers hold from leaders before this epoch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CountEarlierGrants {
    topic: TopicId,
    leader_epoch: LeaderEpoch,
}
link::request!(CountEarlierGrants, "amqp.grants", Read, Data => Result<QueueSize>);

/// Ends a reservation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ReleaseCapacity {
    topic: TopicId,
    token: u64,
}
link::request!(ReleaseCapacity, "amqp.release", Conditional, Data => Result<()>);

/// Reserved capacity in a queue. Dropping it releases that capacity.
pub(crate) struct CapacityReservation {
    queue_manager: Arc<QueueManager>,
    queue: Arc<Queue>,
    token: u64,
    /// Whether each message fits.
    pub(crate) message_fits: Vec<bool>,
}

impl Drop for CapacityReservation {
    /// Tells the leader of the queue's partition 0, in the background, to release the reserved
    /// capacity.
    fn drop(&mut self) {
        let held = &self.queue_manager.capacity_reservations.held;
        held.lock().remove(&(self.queue.topic, self.token));

        // If no message has fitted, the leader has reserved nothing. An empty list means that its
        // response is unknown.
        if !self.message_fits.is_empty() && !self.message_fits.contains(&true) {
            return;
        }
        let queue_manager = self.queue_manager.clone();
        let queue = self.queue.clone();
        let release = ReleaseCapacity {
            topic: queue.topic,
            token: self.token,
        };
        self.queue_manager.internal_client.spawn(async move {
            // A failure can be ignored, because a reservation also ends with the validity of its
            // request.
            let _ = queue_manager
                .call_partition_leader(&queue, 0, &release, CALL_TIME_MAX)
                .await;
        });
    }
}

/// Whether a queue rejects messages at a limit.
pub(crate) fn rejects_at_limit(queue: &Queue) -> bool {
    queue.arguments.overflow != Overflow::DropHead && queue.arguments.is_limited()
}

/// Whether a queue with these message counts would reject even the smallest message.
pub(crate) fn is_full(queue: &Queue, depth: &Depth) -> bool {
    let size_with_one_more = QueueSize {
        messages: depth.ready + 1,
        bytes: depth.bytes + 1,
    };
    rejects_at_limit(queue) && !size_with_one_more.is_within_limits(&queue.arguments)
}

impl QueueManager {
    /// Like [`QueueManager::reserve_capacity`], as a write of a client's `flow`. So it waits as
    /// long as a disk is full, which can keep the leader from counting. That goes for the disks of
    /// all partitions, because the count includes each of them.
    #[env::boxed]
    pub(crate) async fn reserve_capacity_in_flow(
        self: &Arc<QueueManager>,
        flow: &WriteFlow,
        queue: &Arc<Queue>,
        sizes: Vec<i64>,
    ) -> Result<CapacityReservation> {
        let image = self.node().image();
        let topic_name = image
            .topic_by_id(queue.topic)
            .map(|topic| topic.name.clone());
        drop(image);

        // The flow decides when to give up.
        let reserving = async {
            loop {
                match self.reserve_capacity(queue, sizes.clone()).await {
                    Err(error) if error.is(Kind::TimedOut) => {}
                    outcome => return outcome,
                }
            }
        };
        let partitions = self.partition_indexes(queue);
        flow.write_across(&topic_name.unwrap_or_default(), partitions, |_| reserving)
            .await
    }

    /// Reserves capacity for messages with these body sizes in a queue that rejects messages at its
    /// length or byte limit. The leader of partition 0 decides, and the result says which messages
    /// fit.
    #[env::boxed]
    pub(crate) async fn reserve_capacity(
        self: &Arc<QueueManager>,
        queue: &Arc<Queue>,
        sizes: Vec<i64>,
    ) -> Result<CapacityReservation> {
        let token = self.node().env.random.next_u64();
        // The guard exists before the request, so that the capacity is also released if this call
        // fails or is cancelled.
        let mut reservation = CapacityReservation {
            queue_manager: self.clone(),
            queue: queue.clone(),
            token,
            message_fits: Vec::new(),
        };
        let request = ReserveCapacity {
            topic: queue.topic,
            token,
            sizes,
        };
        loop {
            let (message_fits, grant) = self
                .call_partition_leader(queue, 0, &request, CALL_TIME_MAX)
                .await?;
            // The epoch is checked under the lock. A newer leader may have asked for this node's
            // grants already, and would not learn of this one.
            let mut held = self.capacity_reservations.held.lock();
            if self.known_leader_epoch(queue.topic) <= Some(grant.leader_epoch) {
                held.insert((queue.topic, token), grant);
                reservation.message_fits = message_fits;
                return Ok(reservation);
            }
        }
    }

    /// The leader epoch of a queue's partition 0 in this node's metadata.
    fn known_leader_epoch(&self, topic: TopicId) -> Option<LeaderEpoch> {
        let image = self.node().image();
        Some(image.topic_by_id(topic)?.partition(0)?.leader_epoch)
    }

    /// Adds up the capacity that the publishers of all live nodes hold from earlier leaders. The
    /// appends of a fenced node are void. Once nothing is left, no node is asked again.
    async fn count_earlier_grants(&self, request: CountEarlierGrants) -> Result<QueueSize> {
        let settled_epochs = &self.capacity_reservations.settled_epochs;
        let settled_epoch = settled_epochs.lock().get(&request.topic).copied();
        if settled_epoch.unwrap_or(LeaderEpoch::ZERO) == request.leader_epoch {
            return Ok(QueueSize::default());
        }

        let image = self.node().image();
        let router = &self.internal_client.router;
        let request = &request;
        let live_brokers = image.brokers().filter(|broker| !broker.fenced);
        let live_nodes = Vec::from_iter(live_brokers.map(|broker| broker.id));
        let calls = live_nodes.into_iter().map(|node| async move {
            match router.call_node(node, request, INQUIRY_TIMEOUT).await {
                // A node that is built without AMQP has no publishers.
                Err(error) if error.is(Kind::Unsupported) => Ok(QueueSize::default()),
                size => size,
            }
        });
        let sizes = try_join_all(Vec::from_iter(calls)).await?;
        let total = sizes
            .into_iter()
            .fold(QueueSize::default(), QueueSize::plus);

        if total.messages == 0 {
            let mut settled_epochs = settled_epochs.lock();
            // Before the map grows, forget the queues that are deleted.
            if settled_epochs.len() == settled_epochs.capacity() {
                settled_epochs.retain(|topic, _| image.topic_by_id(*topic).is_some());
            }
            settled_epochs.insert(request.topic, request.leader_epoch);
        }
        Ok(total)
    }

    /// Handles [`CountEarlierGrants`]. Fails until this node knows the new leader, because it would
    /// still accept the grants of the old one.
    pub(super) async fn handle_count_earlier_grants(
        self: Arc<QueueManager>,
        request: CountEarlierGrants,
    ) -> Result<QueueSize> {
        let topic = request.topic;
        let held = self.capacity_reservations.held.lock();
        Kind::Unavailable.ensure(
            self.known_leader_epoch(topic) >= Some(request.leader_epoch),
            "a node does not know the queue's new leader yet",
        )?;
        Ok(held
            .range((topic, 0)..=(topic, u64::MAX))
            .filter(|(_, grant)| grant.leader_epoch < request.leader_epoch)
            .fold(QueueSize::default(), |sum, (_, grant)| sum.plus(grant.size)))
    }

    /// Reserves capacity in a length-limited queue for a publisher, at the leader of the queue's
    /// partition 0. Returns for each message whether it fits.
    ///
    /// A message that fails only because of other reservations first waits for their release, since
    /// their messages may already be stored and so count twice. The reservation ends at the latest
    /// when the request's `validity` does.
    pub(super) async fn handle_reserve_capacity(
        self: Arc<QueueManager>,
        request: ReserveCapacity,
        validity: Validity,
    ) -> Result<(Vec<bool>, Grant)> {
        let ReserveCapacity {
            topic,
            token,
            sizes,
        } = request;
        let leader_epoch = self.leader_partition(topic, 0)?.leader_epoch();
        let queue = self.node().image().topology().queue_of(topic).cloned();
        let queue = queue.ok_or_else(|| unavailable("the leader does not know the queue"))?;

        let reservations = self
            .capacity_reservations
            .granted
            .lock()
            .entry(topic)
            .or_default()
            .clone();
        let deadline = Deadline::after(RELEASE_TIMEOUT);
        let reserve = async {
            let _counting = reservations.count_lock.lock().await;
            loop {
                // Drops expired reservations, the one that a retry of this request replaces, and
                // those of earlier epochs, which their holders report.
                reservations.by_token.send_modify(|by_token| {
                    by_token.retain(|other_token, (grant, validity)| {
                        *other_token != token
                            && grant.leader_epoch >= leader_epoch
                            && self.node().link().check(validity).is_ok()
                    });
                });
                // The reservations are read before the stored messages, so that no message is
                // missing from both.
                let mut changes = reservations.by_token.subscribe();
                let inquiry = CountEarlierGrants {
                    topic,
                    leader_epoch,
                };
                let earlier_size = self.count_earlier_grants(inquiry).await?;
                let reserved_size = changes
                    .borrow()
                    .values()
                    .fold(earlier_size, |sum, (grant, _)| sum.plus(grant.size));
                let depth = self
                    .sum_depth(
                        &queue,
                        QueueRequest::CountAll {
                            for_deletion: false,
                        },
                    )
                    .await?;

                let stored_size = QueueSize {
                    messages: depth.ready,
                    bytes: depth.bytes,
                };
                let (fits, size) = stored_size
                    .plus(reserved_size)
                    .fit_messages(&queue.arguments, &sizes);
                let is_independent_of_reservations =
                    stored_size.fit_messages(&queue.arguments, &sizes).0 == fits;
                if is_independent_of_reservations
                    || timeout_at(deadline, changes.changed()).await.is_none()
                {
                    let grant = Grant { size, leader_epoch };
                    if size.messages > 0 {
                        reservations
                            .by_token
                            .send_modify(|by_token| _ = by_token.insert(token, (grant, validity)));
                    }
                    return Ok((fits, grant));
                }
            }
        };

        let result = reserve.await;
        // The entry can only be removed once nobody else refers to it.
        drop(reservations);
        self.remove_unused_reservations(topic);
        result
    }

    /// Ends a publisher's capacity reservation, which wakes the requests that wait for it.
    pub(super) fn handle_release_capacity(
        &self,
        &ReleaseCapacity { topic, token }: &ReleaseCapacity,
    ) {
        if let Some(reservations) = self.capacity_reservations.granted.lock().get(&topic) {
            // An unknown token wakes them too, because an earlier leader may have granted it.
            reservations
                .by_token
                .send_modify(|by_token| _ = by_token.remove(&token));
        }
        self.remove_unused_reservations(topic);
    }

    /// Removes a queue's entry from the table of capacity reservations, if it is empty and no
    /// request is using it.
    fn remove_unused_reservations(&self, topic: TopicId) {
        let mut table = self.capacity_reservations.granted.lock();
        let is_unused = |reservations: &Arc<QueueReservations>| {
            Arc::strong_count(reservations) == 1 && reservations.by_token.borrow().is_empty()
        };
        if table.get(&topic).is_some_and(is_unused) {
            table.remove(&topic);
        }
    }
}

#[cfg(test)]
mod tests;
