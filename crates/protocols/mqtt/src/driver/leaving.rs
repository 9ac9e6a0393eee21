//! Ends the connections of a node that stops, or that has lost its cluster.

use gateway::{Eviction, Gateway};

use super::fanout::Fanout;

/// Ends the connections of this node in good order: their sessions are stored, and their wills sent.
pub(crate) async fn store_sessions(gateway: &Gateway) {
    let shards = &gateway.part::<Fanout>().remote;
    shards.evict_all(Eviction::Stopping).await;
    shards.finish_wills().await;
}

/// Ends the connections of a node that has lost its cluster.
pub(crate) async fn drop_sessions(gateway: &Gateway) {
    gateway.part::<Fanout>().remote.evict_all(Eviction::Lost).await;
}
