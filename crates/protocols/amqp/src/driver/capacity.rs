//! Hands out the room in a queue that rejects messages at its limit.
//!
//! The leader of the queue's partition 0 owns that room. A publisher reserves some before it
//! appends, and releases it once a count of the queue includes its messages. Until then they may
//! count twice, so a refusal waits for the reservations that may be its only reason.

use std::sync::Arc;
use std::time::Duration;

use broker::TopicId;
use broker::topology::{Overflow, Queue};
use env::clock::{Deadline, timeout_at};
use gateway::limits::CALL_TIME_MAX;
use gateway::link::{self, Validity};
use gateway::{Result, unavailable};
use serde::{Deserialize, Serialize};

use super::reservations::{Ledger, Load};
use super::routing::Routing;
use super::rpc::{Depth, QueueRequest};

/// How long a refusal waits for the release of other reservations.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

/// Reserves room for messages with these sizes, as far as they fit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Reserve {
    topic: TopicId,
    /// A random number. A repeated request replaces the reservation with that number.
    token: u64,
    sizes: Vec<i64>,
}
// The response says for each message whether it fits.
link::request!(Reserve, "amqp.reserve", IdempotentWrite, Data => Result<Vec<bool>>);

/// Ends a reservation.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Release {
    topic: TopicId,
    token: u64,
}
link::request!(Release, "amqp.release", Conditional, Data => Result<()>);

/// Room in a queue. Dropping it releases that room.
pub(crate) struct Room {
    routing: Arc<Routing>,
    queue: Arc<Queue>,
    token: u64,
    /// Whether each message fits.
    pub(crate) fits: Vec<bool>,
}

impl Drop for Room {
    fn drop(&mut self) {
        if !self.fits.is_empty() && !self.fits.contains(&true) {
            return;
        }
        let routing = self.routing.clone();
        let queue = self.queue.clone();
        let release = Release { topic: queue.topic, token: self.token };
        self.routing.remote.spawn(async move {
            let _ = routing.at_partition(&queue, 0, &release, CALL_TIME_MAX).await;
        });
    }
}

/// Whether a queue rejects messages at a limit.
pub(crate) fn rejects_at_limit(queue: &Queue) -> bool {
    queue.rules.overflow != Overflow::DropHead && queue.rules.is_limited()
}

/// Whether a queue with these counts takes no message.
pub(crate) fn is_full(queue: &Queue, depth: &Depth) -> bool {
    let with_smallest = Load { messages: depth.ready + 1, bytes: depth.bytes + 1 };
    rejects_at_limit(queue) && !with_smallest.fits(&queue.rules)
}

impl Routing {
    /// Reserves room for messages with these sizes in a queue that [`rejects_at_limit`].
    #[env::boxed]
    pub(crate) async fn reserve(
        self: &Arc<Routing>,
        queue: &Arc<Queue>,
        sizes: Vec<i64>,
    ) -> Result<Room> {
        let token = self.node().env.random.next_u64();
        // The room exists first, so that it is released also if this call fails or is cancelled.
        let mut room =
            Room { routing: self.clone(), queue: queue.clone(), token, fits: Vec::new() };
        let request = Reserve { topic: queue.topic, token, sizes };
        room.fits = self.at_partition(queue, 0, &request, CALL_TIME_MAX).await?;
        Ok(room)
    }

    /// Handles a [`Reserve`].
    pub(super) async fn grant_room(
        self: Arc<Routing>,
        request: Reserve,
        validity: Validity,
    ) -> Result<Vec<bool>> {
        let Reserve { topic, token, sizes } = request;
        self.led_partition(topic, 0)?;
        let queue = self.node().image().topology().queue_of(topic).cloned();
        let queue = queue.ok_or_else(|| unavailable("the leader does not know the queue"))?;

        let ledger = self.ledgers.0.lock().entry(topic).or_default().clone();
        let patience = Deadline::after(RELEASE_WAIT);
        let granted = async {
            let _counting = ledger.counting.lock().await;
            loop {
                ledger.reserved.send_modify(|all| {
                    all.retain(|other, (_, validity)| {
                        *other != token && self.node().link().check(validity).is_ok()
                    });
                });
                // The reservations come before the count, so no message is missing from both.
                let mut changes = ledger.reserved.subscribe();
                let reserved = changes
                    .borrow()
                    .values()
                    .fold(Load::default(), |sum, (load, _)| sum.plus(*load));
                let depth =
                    self.depth(&queue, QueueRequest::CountAll { for_deletion: false }).await?;

                let stored = Load { messages: depth.ready, bytes: depth.bytes };
                let (fits, load) = stored.plus(reserved).admit(&queue.rules, &sizes);
                let is_certain = stored.admit(&queue.rules, &sizes).0 == fits;
                if is_certain || timeout_at(patience, changes.changed()).await.is_none() {
                    if load.messages > 0 {
                        ledger.reserved.send_modify(|all| _ = all.insert(token, (load, validity)));
                    }
                    return Ok(fits);
                }
            }
        };

        let granted = granted.await;
        drop(ledger);
        self.forget_unused_ledger(topic);
        granted
    }

    /// Handles a [`Release`].
    pub(super) fn release_room(&self, &Release { topic, token }: &Release) {
        if let Some(ledger) = self.ledgers.0.lock().get(&topic) {
            ledger.reserved.send_if_modified(|all| all.remove(&token).is_some());
        }
        self.forget_unused_ledger(topic);
    }

    fn forget_unused_ledger(&self, topic: TopicId) {
        let mut ledgers = self.ledgers.0.lock();
        let is_unused = |ledger: &Arc<Ledger>| {
            Arc::strong_count(ledger) == 1 && ledger.reserved.borrow().is_empty()
        };
        if ledgers.get(&topic).is_some_and(is_unused) {
            ledgers.remove(&topic);
        }
    }
}
