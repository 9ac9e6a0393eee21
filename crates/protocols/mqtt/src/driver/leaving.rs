//! Ends the connections of a node that stops, or that has lost its cluster.

use gateway::{Eviction, Gateway};

use super::fanout::Fanout;

/// Ends the connections of this node in good order: their sessions are stored, and their wills
/// sent.
pub(crate) async fn disconnect_all_gracefully(gateway: &Gateway) {
    let shards = &gateway.extension::<Fanout>().shard_client;
    shards.evict_all(Eviction::Stopping).await;
    shards.wait_for_session_tasks().await;
}

/// Ends the connections of a node that has lost its cluster.
pub(crate) async fn disconnect_all(gateway: &Gateway) {
    gateway
        .extension::<Fanout>()
        .shard_client
        .evict_all(Eviction::Lost)
        .await;
}
