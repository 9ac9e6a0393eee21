//! Limits the memory of messages that wait for the connection to another node.
//!
//! Each node has a pool of its own, so a node that hangs holds up no other. A response to this node
//! itself needs none, because its caller reserves the memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::budget::Deliveries;
use broker::{NodeId, Replicas};
use parking_lot::Mutex;

use crate::error::Result;
use crate::stored::{self, Response, Stored};

/// The pools of all other nodes.
pub struct Relays {
    replicas: Arc<Replicas>,
    pools: Mutex<BTreeMap<NodeId, Deliveries>>,
}

impl Relays {
    pub(crate) fn new(replicas: Arc<Replicas>) -> Relays {
        Relays { replicas, pools: Mutex::default() }
    }

    fn pool(&self, node: NodeId) -> Option<Deliveries> {
        let new_pool = || self.replicas.budget.new_relay();
        (node != self.replicas.node.id)
            .then(|| self.pools.lock().entry(node).or_insert_with(new_pool).clone())
    }

    /// Runs a read for `node`. If the pool cannot hold its `messages`, waits and reads again.
    pub async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        node: NodeId,
        messages: fn(&mut T) -> &mut [Stored],
        mut read: impl FnMut() -> F,
    ) -> Result<T> {
        match self.pool(node) {
            Some(pool) => stored::within(pool.room(), messages, read).await,
            None => read().await,
        }
    }

    /// Runs a lease for `node`. It cannot be repeated, so it first waits until the pool has room.
    pub async fn lease(
        &self,
        node: NodeId,
        leasing: impl Future<Output = Result<Response>>,
    ) -> Result<Response> {
        let Some(pool) = self.pool(node) else { return leasing.await };
        pool.until_room().await;

        let mut response = leasing.await?;
        // A reservation that holds a byte already is never refused.
        let mut room = pool.room();
        room.count(1);
        stored::keep(&mut room, &mut response.messages);
        Ok(response)
    }
}
