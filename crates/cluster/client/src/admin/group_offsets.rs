//! Committed offsets of groups: read and written, for members and for administration.
//!
//! The last version of both requests identifies topics by id. This client knows them by name, so it
//! does not use that version.

use std::sync::Arc;

use records::{LeaderEpoch, Offset};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
    OffsetFetchResponse,
};
use wire::{ErrorCode, Request, Str};

use crate::cluster::{Cluster, CoordinatorKind};
use crate::error::ClientError;
use crate::metadata::TopicPartition;

/// The last version of OffsetCommit and OffsetFetch that identifies topics by name.
const TOPIC_NAMES_MAX_VERSION: i16 = 9;
/// The first version of OffsetFetch that takes several groups.
const MULTI_GROUP_MIN_VERSION: i16 = 8;
/// The first version of OffsetFetch that can wait for open transactions.
const REQUIRE_STABLE_MIN_VERSION: i16 = 7;

/// An offset that a group has committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedOffset {
    /// Topic and partition.
    pub topic_partition: TopicPartition,
    /// The next offset to read.
    pub offset: Offset,
    /// Leader epoch of the last record that was read, if known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Text that the member stored with the offset.
    pub metadata: Option<String>,
}

/// An offset to commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct OffsetToCommit {
    pub(crate) topic_partition: TopicPartition,
    pub(crate) offset: Offset,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) metadata: Option<String>,
}

/// The identity under which offsets are committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Committer {
    pub(crate) generation: i32,
    pub(crate) member_id: Str,
    pub(crate) instance_id: Option<Str>,
}

impl Committer {
    /// The identity of a caller that is not a member of the group, such as an administrator.
    pub(crate) fn non_member() -> Self {
        Committer {
            generation: -1,
            member_id: Str::EMPTY,
            instance_id: None,
        }
    }
}

/// How an OffsetFetch treats offsets that an open transaction may still change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OffsetStability {
    /// Returns the offsets that are committed now.
    AllowUnstable,
    /// Waits for open transactions, as Kafka's `require_stable` does.
    RequireStable,
}

/// Groups partitions by topic.
fn group_by_topic(topic_partitions: &[TopicPartition]) -> Vec<(&str, Vec<i32>)> {
    let mut topics: Vec<(&str, Vec<i32>)> = Vec::new();
    for entry in topic_partitions {
        match topics.iter_mut().find(|(topic, _)| *topic == &*entry.topic) {
            Some((_, partitions)) => partitions.push(entry.partition),
            None => topics.push((&entry.topic, vec![entry.partition])),
        }
    }
    topics
}

/// Fetches a group's committed offsets for `topic_partitions`, or for all partitions. Does not wait
/// for open transactions.
pub(crate) async fn fetch(
    cluster: &Cluster,
    group: &str,
    topic_partitions: Option<&[TopicPartition]>,
) -> Result<Vec<CommittedOffset>, ClientError> {
    fetch_with_stability(
        cluster,
        group,
        topic_partitions,
        OffsetStability::AllowUnstable,
    )
    .await
}

/// Fetches a group's committed offsets for `topic_partitions`, or for all partitions. After a
/// retriable error, looks up the coordinator again and retries until the request timeout.
pub(crate) async fn fetch_with_stability(
    cluster: &Cluster,
    group: &str,
    topic_partitions: Option<&[TopicPartition]>,
    stability: OffsetStability,
) -> Result<Vec<CommittedOffset>, ClientError> {
    let mut backoff = cluster.backoff();
    loop {
        match fetch_once(cluster, group, topic_partitions, stability).await {
            Err(error) if error.is_retriable() => {
                cluster.invalidate_coordinator(CoordinatorKind::Group, group);
                if !backoff.wait().await {
                    return Err(error);
                }
            }
            result => return result,
        }
    }
}

/// Sends one OffsetFetch to the group's coordinator. Newer versions of the request take a list of
/// groups, older ones a single group.
async fn fetch_once(
    cluster: &Cluster,
    group: &str,
    topic_partitions: Option<&[TopicPartition]>,
    stability: OffsetStability,
) -> Result<Vec<CommittedOffset>, ClientError> {
    let coordinator = cluster
        .connect_to_coordinator(CoordinatorKind::Group, group)
        .await?;
    let version = coordinator
        .version::<OffsetFetchRequest>()?
        .min(TOPIC_NAMES_MAX_VERSION);
    let topics = topic_partitions.map(group_by_topic);
    let request = if version >= MULTI_GROUP_MIN_VERSION {
        let topics = topics.map(|topics| {
            let topics = topics
                .into_iter()
                .map(|(name, partitions)| OffsetFetchRequestTopics {
                    name: name.into(),
                    partition_indexes: partitions,
                    ..OffsetFetchRequestTopics::default()
                });
            topics.collect()
        });

        let group_id = group.into();
        let request_group = OffsetFetchRequestGroup {
            group_id,
            topics,
            ..OffsetFetchRequestGroup::default()
        };
        OffsetFetchRequest {
            groups: vec![request_group],
            ..OffsetFetchRequest::default()
        }
    } else {
        let topics = topics.map(|topics| {
            let topics = topics
                .into_iter()
                .map(|(name, partitions)| OffsetFetchRequestTopic {
                    name: name.into(),
                    partition_indexes: partitions,
                });
            topics.collect()
        });
        OffsetFetchRequest {
            group_id: group.into(),
            topics,
            ..OffsetFetchRequest::default()
        }
    };

    let require_stable =
        stability == OffsetStability::RequireStable && version >= REQUIRE_STABLE_MIN_VERSION;
    let request = OffsetFetchRequest {
        require_stable,
        ..request
    };
    let timeout = cluster.options().request_timeout;
    let response = coordinator.send_version(&request, version, timeout).await?;
    parse_offset_fetch(response, group)
}

/// Extracts the committed offsets from an OffsetFetch response of any version, sorted by partition.
/// Leaves out partitions without one, and fails on the first error.
fn parse_offset_fetch(
    response: OffsetFetchResponse,
    group: &str,
) -> Result<Vec<CommittedOffset>, ClientError> {
    let api = OffsetFetchRequest::KEY.name();
    let check_code = |code: i16, subject: &dyn Fn() -> String| {
        ErrorCode::from_wire(code)
            .ok()
            .map_err(|code| ClientError::broker(api, subject(), code, None))
    };
    let group_subject = || format!("group '{group}'");
    check_code(response.error_code, &group_subject)?;

    let mut committed = Vec::new();
    let mut add_offset =
        |topic: &Arc<str>, partition, offset, epoch, metadata: Option<Str>, code| {
            let topic_partition = TopicPartition {
                topic: topic.clone(),
                partition,
            };
            check_code(code, &|| format!("{topic_partition} in group '{group}'"))?;
            if offset >= 0 {
                committed.push(CommittedOffset {
                    topic_partition,
                    offset: Offset(offset),
                    leader_epoch: Some(LeaderEpoch(epoch)).filter(|epoch| epoch.0 >= 0),
                    metadata: metadata.filter(|text| !text.is_empty()).map(String::from),
                });
            }
            Ok(())
        };

    // Older versions list the topics directly. Newer ones list them under each group.
    for topic in response.topics {
        let name = Arc::from(&*topic.name);
        for entry in topic.partitions {
            let offset = entry.committed_offset;
            let epoch = entry.committed_leader_epoch;
            add_offset(
                &name,
                entry.partition_index,
                offset,
                epoch,
                entry.metadata,
                entry.error_code,
            )?;
        }
    }

    for response_group in response.groups {
        check_code(response_group.error_code, &group_subject)?;
        for topic in response_group.topics {
            let name = Arc::from(&*topic.name);
            for entry in topic.partitions {
                let offset = entry.committed_offset;
                let epoch = entry.committed_leader_epoch;
                add_offset(
                    &name,
                    entry.partition_index,
                    offset,
                    epoch,
                    entry.metadata,
                    entry.error_code,
                )?;
            }
        }
    }

    committed.sort_by(|a, b| a.topic_partition.cmp(&b.topic_partition));
    Ok(committed)
}

/// Commits offsets for a group, and retries retriable errors after looking up the coordinator
/// again.
pub(crate) async fn commit(
    cluster: &Cluster,
    group: &str,
    committer: &Committer,
    offsets: &[OffsetToCommit],
) -> Result<(), ClientError> {
    let mut backoff = cluster.backoff();
    loop {
        match commit_once(cluster, group, committer, offsets).await {
            Err(error) if error.is_retriable() => {
                cluster.invalidate_coordinator(CoordinatorKind::Group, group);
                if !backoff.wait().await {
                    return Err(error);
                }
            }
            result => return result,
        }
    }
}

/// Sends one OffsetCommit to the group's coordinator. Fails with the first error of any partition.
async fn commit_once(
    cluster: &Cluster,
    group: &str,
    committer: &Committer,
    offsets: &[OffsetToCommit],
) -> Result<(), ClientError> {
    let mut topics: Vec<OffsetCommitRequestTopic> = Vec::new();
    for commit in offsets {
        let partition = OffsetCommitRequestPartition {
            partition_index: commit.topic_partition.partition,
            committed_offset: commit.offset.0,
            committed_leader_epoch: commit.leader_epoch.0,
            committed_metadata: Some(commit.metadata.as_deref().unwrap_or_default().into()),
        };
        match topics
            .iter_mut()
            .find(|topic| *topic.name == *commit.topic_partition.topic)
        {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(OffsetCommitRequestTopic {
                name: (&*commit.topic_partition.topic).into(),
                partitions: vec![partition],
                ..OffsetCommitRequestTopic::default()
            }),
        }
    }

    let request = OffsetCommitRequest {
        group_id: group.into(),
        generation_id_or_member_epoch: committer.generation,
        member_id: committer.member_id.clone(),
        group_instance_id: committer.instance_id.clone(),
        topics,
        ..OffsetCommitRequest::default()
    };

    let coordinator = cluster
        .connect_to_coordinator(CoordinatorKind::Group, group)
        .await?;
    let version = coordinator
        .version::<OffsetCommitRequest>()?
        .min(TOPIC_NAMES_MAX_VERSION);
    let timeout = cluster.options().request_timeout;
    let response = coordinator.send_version(&request, version, timeout).await?;
    for topic in &response.topics {
        for partition in &topic.partitions {
            ErrorCode::from_wire(partition.error_code)
                .ok()
                .map_err(|code| {
                    let subject = format!(
                        "{}-{} in group '{group}'",
                        topic.name, partition.partition_index
                    );
                    ClientError::broker(OffsetCommitRequest::KEY.name(), subject, code, None)
                })?;
        }
    }
    Ok(())
}
