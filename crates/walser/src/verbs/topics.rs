//! Looks up the topics that a command names.

use std::sync::Arc;

use client::{Admin, Cluster, Isolation, NewTopic, OffsetSpec, Topic, TopicPartition};
use wire::ErrorCode;

use super::suggestions;
use crate::failure::Failure;

/// Looks up a topic. If it does not exist, the failure suggests a similar name.
pub(super) async fn require_topic(cluster: &Cluster, name: &str) -> Result<Arc<Topic>, Failure> {
    match cluster.topic(name).await {
        Ok(topic) => Ok(topic),
        Err(error) => Err(suggestions::suggest_similar_topic(cluster, error).await),
    }
}

/// Splits arguments that have names one by one or separated by commas.
pub(super) fn split_names(arguments: &[String]) -> impl Iterator<Item = &str> {
    arguments
        .iter()
        .flat_map(|names| names.split(','))
        .map(str::trim)
        .filter(|name| !name.is_empty())
}

/// All partitions of a topic.
pub(super) fn topic_partitions(topic: &Topic) -> impl Iterator<Item = TopicPartition> {
    topic
        .partitions
        .iter()
        .map(|partition| TopicPartition::new(topic.name.clone(), partition.id))
}

/// Looks up a topic, and creates it as `new_topic` describes if it is missing. Another client may
/// create it at the same time.
pub(super) async fn ensure_topic(
    cluster: &Cluster,
    new_topic: &NewTopic,
) -> Result<Arc<Topic>, Failure> {
    match cluster.topic(&new_topic.name).await {
        Err(client::ClientError::UnknownTopic { .. }) => {}
        result => return Ok(result?),
    }
    match Admin::new(cluster).create_topic(new_topic).await {
        Ok(_) => eprintln!("created topic {}", new_topic.name),
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(cluster.topic_or_create(&new_topic.name).await?)
}

/// Looks up the offset `spec` in each partition. An entry is `None` if the partition has no such
/// record.
pub(super) async fn list_offsets(
    admin: &Admin,
    topic_partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<Vec<Option<i64>>, Failure> {
    let queries: Vec<_> = topic_partitions
        .iter()
        .map(|topic_partition| (topic_partition.clone(), spec))
        .collect();
    let results = admin
        .list_offsets(Isolation::ReadUncommitted, &queries)
        .await?;
    Ok(results
        .into_iter()
        .map(|listed| listed.offset.map(|offset| offset.0))
        .collect())
}
