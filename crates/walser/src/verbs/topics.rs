//! Looks up the topics that a command names.

use std::sync::Arc;

use client::{Admin, Cluster, Isolation, NewTopic, OffsetSpec, Topic, TopicPartition};
use wire::ErrorCode;

use super::similar;
use crate::failure::Failure;

/// Looks up a topic. If it does not exist, the failure suggests a similar name.
pub(super) async fn existing(cluster: &Cluster, name: &str) -> Result<Arc<Topic>, Failure> {
    match cluster.topic(name).await {
        Ok(topic) => Ok(topic),
        Err(error) => Err(similar::explain(cluster, error).await),
    }
}

/// Names that were given one by one or separated by commas.
pub(super) fn names(given: &[String]) -> impl Iterator<Item = &str> {
    given.iter().flat_map(|names| names.split(',')).map(str::trim).filter(|name| !name.is_empty())
}

/// All partitions of a topic.
pub(super) fn topic_partitions(topic: &Topic) -> impl Iterator<Item = TopicPartition> {
    topic.partitions.iter().map(|partition| TopicPartition::new(topic.name.clone(), partition.id))
}

/// A topic, which is created as described if it is missing.
pub(super) async fn ensure(cluster: &Cluster, wanted: &NewTopic) -> Result<Arc<Topic>, Failure> {
    match cluster.topic(&wanted.name).await {
        Err(client::ClientError::UnknownTopic { .. }) => {}
        found => return Ok(found?),
    }
    let validate_only = false;
    match Admin::new(cluster).create_topic(wanted, validate_only).await {
        Ok(_) => eprintln!("created topic {}", wanted.name),
        Err(error) if error.code() == Some(ErrorCode::TopicAlreadyExists) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(cluster.topic_or_create(&wanted.name).await?)
}

/// The offset for each partition, `None` if there is no such record.
pub(super) async fn offsets(
    admin: &Admin,
    topic_partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<Vec<Option<i64>>, Failure> {
    let wanted: Vec<_> =
        topic_partitions.iter().map(|topic_partition| (topic_partition.clone(), spec)).collect();
    let found = admin.list_offsets(Isolation::ReadUncommitted, &wanted).await?;
    Ok(found.into_iter().map(|listed| listed.offset.map(|offset| offset.0)).collect())
}
