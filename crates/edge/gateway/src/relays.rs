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
use crate::stored::{self, Response, StoredRecord};

/// The memory pools for responses to other nodes, one for each node.
pub struct ResponsePools {
    replicas: Arc<Replicas>,
    pools: Mutex<BTreeMap<NodeId, Deliveries>>,
}

impl ResponsePools {
    pub(crate) fn new(replicas: Arc<Replicas>) -> ResponsePools {
        ResponsePools {
            replicas,
            pools: Mutex::default(),
        }
    }

    /// The memory pool for responses to `node`, created on first use. `None` for this node.
    fn pool(&self, node: NodeId) -> Option<Deliveries> {
        let new_pool = || self.replicas.budget.new_relay_pool();
        (node != self.replicas.node.id).then(|| {
            self.pools
                .lock()
                .entry(node)
                .or_insert_with(new_pool)
                .clone()
        })
    }

    /// Runs a read for `node`. If that node's memory pool cannot hold the result's `messages`,
    /// waits and reads again.
    pub async fn read<T, F: Future<Output = Result<T>>>(
        &self,
        node: NodeId,
        messages: fn(&mut T) -> &mut [StoredRecord],
        mut read: impl FnMut() -> F,
    ) -> Result<T> {
        match self.pool(node) {
            Some(pool) => stored::read_within_budget(pool.new_reservation(), messages, read).await,
            None => read().await,
        }
    }

    /// Leases messages for `node`, and charges them to that node's memory pool. A lease cannot be
    /// retried, so this first waits for free memory.
    pub async fn lease(
        &self,
        node: NodeId,
        acquire: impl Future<Output = Result<Response>>,
    ) -> Result<Response> {
        let Some(pool) = self.pool(node) else {
            return acquire.await;
        };
        pool.wait_for_free_memory().await;

        let mut response = acquire.await?;
        // Reserve one byte first: a non-empty reservation may always grow, so the messages are
        // accepted.
        let mut reservation = pool.new_reservation();
        reservation.force_resize(1);
        stored::try_reserve_memory(&mut reservation, &mut response.messages);
        Ok(response)
    }
}
