//! What all gRPC connections of a node share.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use broker::TopicImage;
use gateway::Gateway;

use crate::sessions::table::Sessions;

/// What all connections of a node share.
pub(crate) struct GrpcServerState {
    pub gateway: Arc<Gateway>,
    pub sessions: Sessions,
    /// Spreads consumers over partitions.
    pub random: CheapRandom,
}

impl GrpcServerState {
    pub(crate) fn now(&self) -> Duration {
        self.gateway.env().clock.monotonic()
    }

    pub(crate) fn wall_ms(&self) -> i64 {
        self.gateway.env().clock.wall_ms()
    }

    pub(crate) fn topic(&self, name: &str) -> crate::status::Result<Arc<TopicImage>> {
        Ok(self.gateway.topic(name)?)
    }
}

/// Cheap random numbers. A counter would give every second request to the same partition.
pub(crate) struct CheapRandom(pub(crate) std::sync::atomic::AtomicU64);

impl CheapRandom {
    pub(crate) fn below(&self, bound: usize) -> usize {
        let random = client::murmur2(&self.0.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        usize::try_from(random).unwrap_or(0) % bound.max(1)
    }
}
