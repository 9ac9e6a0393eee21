//! Tells retention how far all shards have stored the retained messages of a partition.

use std::sync::Arc;

use broker::TopicId;
use futures_util::{StreamExt, stream};
use gateway::PartitionId;
use records::Offset;

use super::client::ShardClient;
use super::mapping;
use crate::machine::Request;

const CHECKS_AT_ONCE: usize = 16;

/// Runs as long as the gateway does. After a failure, the next round of retention asks again.
pub(crate) async fn run(client: Arc<ShardClient>) {
    loop {
        let wanted = client.drivers.retained.wanted().await;
        let checks =
            Vec::from_iter(wanted.into_iter().map(|(topic, number)| check(&client, topic, number)));
        stream::iter(checks).buffer_unordered(CHECKS_AT_ONCE).count().await;
    }
}

/// Waits until all shards have scanned a partition to its present end, and then reports that offset to retention. `None` on any failure.
async fn check(client: &ShardClient, topic: TopicId, number: i32) -> Option<()> {
    let topic_image = client.node().image().topic_by_id(topic)?.clone();
    let epoch = topic_image.partition(number)?.leader_epoch;
    let mapped = mapping::find(client.node(), PartitionId::of(&topic_image, number))?;

    let barrier = client.barrier(&[mapped]).await.ok()?;
    let &(_, end) = barrier.first()?;
    if let Err(error) = client.ask_all(Request::after(barrier)).await {
        tracing::warn!(
            topic = &*topic_image.name,
            partition = number,
            error = error.message,
            "retention waits until __mqtt_state has stored the retained messages"
        );
        return None;
    }

    client.drivers.retained.note((topic, number), epoch, Offset(end));
    Some(())
}
