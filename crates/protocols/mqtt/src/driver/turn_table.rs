//! Keeps the [`Turns`] of each shared subscription's queue between the requests for it. Locks are
//! held for a look-up or a decision.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use broker::queues::LeaseSubscription;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::rpc::SharedQueue;
use super::turns::Turns;

/// The turns of the queues that this node leads.
#[derive(Default)]
pub(crate) struct TurnTable(Mutex<HashMap<SharedQueue, Arc<QueueTurns>>>);

/// The turns of one queue.
pub(super) struct QueueTurns {
    /// The turns are forgotten after it has ended.
    subscription: Weak<LeaseSubscription>,
    pub turns: Mutex<Turns>,
    /// Notified when a node has taken its turn.
    pub turn_taken: Notify,
}

impl TurnTable {
    /// The turns of `queue`, which last as long as its `subscription`.
    pub(super) fn turns_of(
        &self,
        queue: SharedQueue,
        subscription: &Arc<LeaseSubscription>,
    ) -> Arc<QueueTurns> {
        let is_alive = |turns: &Arc<QueueTurns>| turns.subscription.strong_count() > 0;
        let mut table = self.0.lock();
        if let Some(turns) = table.get(&queue).filter(|turns| is_alive(turns)) {
            return turns.clone();
        }

        // Before the map grows, drop the turns of subscriptions that have ended.
        if table.len() == table.capacity() {
            table.retain(|_, turns| is_alive(turns));
        }
        let turns = Arc::new(QueueTurns {
            subscription: Arc::downgrade(subscription),
            turns: Mutex::default(),
            turn_taken: Notify::new(),
        });
        table.insert(queue, turns.clone());
        turns
    }
}
