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
const BY_NAME: i16 = 9;
/// The first version of OffsetFetch that takes several groups.
const FETCH_GROUPS: i16 = 8;
/// The first version of OffsetFetch that can wait for open transactions.
const FETCH_STABLE: i16 = 7;

/// An offset that a group has committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommittedOffset {
    /// Topic and partition.
    pub place: TopicPartition,
    /// The next offset to read.
    pub offset: Offset,
    /// Leader epoch of the last record that was read, if known.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Text that the member stored with the offset.
    pub metadata: Option<String>,
}

/// An offset to commit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NewOffset {
    pub(crate) place: TopicPartition,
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
    pub(crate) fn outside() -> Self {
        Committer { generation: -1, member_id: Str::EMPTY, instance_id: None }
    }
}

/// Groups partitions by topic.
fn by_topic(topic_partitions: &[TopicPartition]) -> Vec<(&str, Vec<i32>)> {
    let mut topics: Vec<(&str, Vec<i32>)> = Vec::new();
    for entry in topic_partitions {
        match topics.iter_mut().find(|(topic, _)| *topic == &*entry.topic) {
            Some((_, partitions)) => partitions.push(entry.partition),
            None => topics.push((&entry.topic, vec![entry.partition])),
        }
    }
    topics
}

/// Fetches a group's committed offsets for `places`, or for all partitions. Does not wait for open transactions.
pub(crate) async fn fetch(
    cluster: &Cluster,
    group: &str,
    places: Option<&[TopicPartition]>,
) -> Result<Vec<CommittedOffset>, ClientError> {
    fetch_with(cluster, group, places, false).await
}

/// Fetches a group's committed offsets, and retries retriable errors. With `is_stable`, it also retries while an open transaction
/// may change one of them.
pub(crate) async fn fetch_with(
    cluster: &Cluster,
    group: &str,
    places: Option<&[TopicPartition]>,
    is_stable: bool,
) -> Result<Vec<CommittedOffset>, ClientError> {
    let mut backoff = cluster.backoff();
    loop {
        match fetch_once(cluster, group, places, is_stable).await {
            Err(error) if error.is_retriable() => {
                cluster.forget_coordinator(CoordinatorKind::Group, group);
                if !backoff.wait().await {
                    return Err(error);
                }
            }
            result => return result,
        }
    }
}

/// Sends one OffsetFetch to the group's coordinator, in the form that the negotiated version has.
async fn fetch_once(
    cluster: &Cluster,
    group: &str,
    places: Option<&[TopicPartition]>,
    is_stable: bool,
) -> Result<Vec<CommittedOffset>, ClientError> {
    let coordinator = cluster.coordinator(CoordinatorKind::Group, group).await?;
    let version = coordinator.version::<OffsetFetchRequest>()?.min(BY_NAME);
    let topics = places.map(by_topic);
    let request = if version >= FETCH_GROUPS {
        let topics = topics.map(|topics| {
            let topics = topics.into_iter().map(|(name, partitions)| OffsetFetchRequestTopics {
                name: name.into(),
                partition_indexes: partitions,
                ..OffsetFetchRequestTopics::default()
            });
            topics.collect()
        });

        let group_id = group.into();
        let asked =
            OffsetFetchRequestGroup { group_id, topics, ..OffsetFetchRequestGroup::default() };
        OffsetFetchRequest { groups: vec![asked], ..OffsetFetchRequest::default() }
    } else {
        let topics = topics.map(|topics| {
            let topics = topics.into_iter().map(|(name, partitions)| OffsetFetchRequestTopic {
                name: name.into(),
                partition_indexes: partitions,
            });
            topics.collect()
        });
        OffsetFetchRequest { group_id: group.into(), topics, ..OffsetFetchRequest::default() }
    };

    let request =
        OffsetFetchRequest { require_stable: is_stable && version >= FETCH_STABLE, ..request };
    let within = cluster.options().request_timeout;
    let response = coordinator.send_version(&request, version, within).await?;
    read_fetched(response, group)
}

/// Extracts the committed offsets from a response of any version, sorted by partition. Leaves out partitions without one, and
/// fails on the first error.
fn read_fetched(
    response: OffsetFetchResponse,
    group: &str,
) -> Result<Vec<CommittedOffset>, ClientError> {
    let api = OffsetFetchRequest::KEY.name();
    let check = |code: i16, subject: &dyn Fn() -> String| {
        ErrorCode::from_wire(code)
            .ok()
            .map_err(|code| ClientError::broker(api, subject(), code, None))
    };
    let of_group = || format!("group '{group}'");
    check(response.error_code, &of_group)?;

    let mut committed = Vec::new();
    let mut add_offset =
        |topic: &Arc<str>, partition, offset, epoch, metadata: Option<Str>, code| {
            let place = TopicPartition { topic: topic.clone(), partition };
            check(code, &|| format!("{place} in group '{group}'"))?;
            if offset >= 0 {
                committed.push(CommittedOffset {
                    place,
                    offset: Offset(offset),
                    leader_epoch: Some(LeaderEpoch(epoch)).filter(|epoch| epoch.0 >= 0),
                    metadata: metadata.filter(|text| !text.is_empty()).map(String::from),
                });
            }
            Ok(())
        };

    for topic in response.topics {
        let name = Arc::from(&*topic.name);
        for p in topic.partitions {
            let offset = p.committed_offset;
            let epoch = p.committed_leader_epoch;
            add_offset(&name, p.partition_index, offset, epoch, p.metadata, p.error_code)?;
        }
    }

    for fetched in response.groups {
        check(fetched.error_code, &of_group)?;
        for topic in fetched.topics {
            let name = Arc::from(&*topic.name);
            for p in topic.partitions {
                let offset = p.committed_offset;
                let epoch = p.committed_leader_epoch;
                add_offset(&name, p.partition_index, offset, epoch, p.metadata, p.error_code)?;
            }
        }
    }

    committed.sort_by(|a, b| a.place.cmp(&b.place));
    Ok(committed)
}

/// Commits offsets for a group, and retries retriable errors after looking up the coordinator again.
pub(crate) async fn commit(
    cluster: &Cluster,
    group: &str,
    committer: &Committer,
    offsets: &[NewOffset],
) -> Result<(), ClientError> {
    let mut backoff = cluster.backoff();
    loop {
        match commit_once(cluster, group, committer, offsets).await {
            Err(error) if error.is_retriable() => {
                cluster.forget_coordinator(CoordinatorKind::Group, group);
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
    offsets: &[NewOffset],
) -> Result<(), ClientError> {
    let mut topics: Vec<OffsetCommitRequestTopic> = Vec::new();
    for new in offsets {
        let partition = OffsetCommitRequestPartition {
            partition_index: new.place.partition,
            committed_offset: new.offset.0,
            committed_leader_epoch: new.leader_epoch.0,
            committed_metadata: Some(new.metadata.as_deref().unwrap_or_default().into()),
        };
        match topics.iter_mut().find(|topic| *topic.name == *new.place.topic) {
            Some(topic) => topic.partitions.push(partition),
            None => topics.push(OffsetCommitRequestTopic {
                name: (&*new.place.topic).into(),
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

    let coordinator = cluster.coordinator(CoordinatorKind::Group, group).await?;
    let version = coordinator.version::<OffsetCommitRequest>()?.min(BY_NAME);
    let within = cluster.options().request_timeout;
    let response = coordinator.send_version(&request, version, within).await?;
    for topic in &response.topics {
        for partition in &topic.partitions {
            ErrorCode::from_wire(partition.error_code).ok().map_err(|code| {
                let subject =
                    format!("{}-{} in group '{group}'", topic.name, partition.partition_index);
                ClientError::broker(OffsetCommitRequest::KEY.name(), subject, code, None)
            })?;
        }
    }
    Ok(())
}
