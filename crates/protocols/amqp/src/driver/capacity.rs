//! Hands out the free capacity of a queue that rejects messages at its limit.
//!
//! The leader of the queue's partition 0 owns that capacity. A publisher reserves some before it
//! appends, and releases it once a count of the queue includes its messages. Until then they may
//! count twice, so a rejection waits for the reservations that may be its only reason.

use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use broker::topology::{Overflow, Queue};
use env::clock::{Deadline, timeout_at};
use gateway::limits::CALL_TIME_MAX;
use gateway::link::{self, Validity};
use gateway::{Result, unavailable};
use serde::{Deserialize, Serialize};

use super::queue_manager::QueueManager;
use super::reservations::{QueueReservations, QueueSize};
use super::rpc::{Depth, QueueRequest};

/// How long a rejection waits for the release of other reservations.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Reserves capacity for messages with these sizes, as far as they fit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ReserveCapacity {
    topic: TopicId,
    /// A random number. A repeated request replaces the reservation with that number.
    token: u64,
    sizes: Vec<i64>,
}
// The response says for each message whether it fits.
link::request!(ReserveCapacity, "amqp.reserve", IdempotentWrite, Data => Result<Vec<bool>>);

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
        reservation.message_fits = self
            .call_partition_leader(queue, 0, &request, CALL_TIME_MAX)
            .await?;
        Ok(reservation)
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
    ) -> Result<Vec<bool>> {
        let ReserveCapacity {
            topic,
            token,
            sizes,
        } = request;
        self.leader_partition(topic, 0)?;
        let queue = self.node().image().topology().queue_of(topic).cloned();
        let queue = queue.ok_or_else(|| unavailable("the leader does not know the queue"))?;

        let reservations = self
            .capacity_reservations
            .0
            .lock()
            .entry(topic)
            .or_default()
            .clone();
        let deadline = Deadline::after(RELEASE_TIMEOUT);
        let reserve = async {
            let _counting = reservations.count_lock.lock().await;
            loop {
                // Drops expired reservations, and the one that a retry of this request replaces.
                reservations.by_token.send_modify(|by_token| {
                    by_token.retain(|other_token, (_, validity)| {
                        *other_token != token && self.node().link().check(validity).is_ok()
                    });
                });
                // The reservations are read before the stored messages, so that no message is
                // missing from both.
                let mut changes = reservations.by_token.subscribe();
                let reserved_size = changes
                    .borrow()
                    .values()
                    .fold(QueueSize::default(), |sum, (size, _)| sum.plus(*size));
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
                    if size.messages > 0 {
                        reservations
                            .by_token
                            .send_modify(|by_token| _ = by_token.insert(token, (size, validity)));
                    }
                    return Ok(fits);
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
        if let Some(reservations) = self.capacity_reservations.0.lock().get(&topic) {
            reservations
                .by_token
                .send_if_modified(|by_token| by_token.remove(&token).is_some());
        }
        self.remove_unused_reservations(topic);
    }

    /// Removes a queue's entry from the table of capacity reservations, if it is empty and no
    /// request is using it.
    fn remove_unused_reservations(&self, topic: TopicId) {
        let mut table = self.capacity_reservations.0.lock();
        let is_unused = |reservations: &Arc<QueueReservations>| {
            Arc::strong_count(reservations) == 1 && reservations.by_token.borrow().is_empty()
        };
        if table.get(&topic).is_some_and(is_unused) {
            table.remove(&topic);
        }
    }
}
