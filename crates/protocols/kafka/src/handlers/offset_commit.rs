//! OffsetCommit (8), versions 2 to 10: commits offsets of a group.
//!
//! Topics are named by id from version 10. Partitions that do not exist get an error each
//! (UnknownTopicOrPartition, UnknownTopicId), and the others are committed. The retention time of
//! versions 2 to 4 is stored with the offset. From version 9 the error for an unknown group is
//! GroupIdNotFound (KIP-848).
//!
//! Gap: group ids longer than 1 KiB are rejected, unlike in Kafka.

use std::sync::Arc;

use broker::groups::{
    CommitOffsets, CommitPartition, CommitTopic, GroupReply, GroupRequest, TopicResult,
};
use broker::{Image, TopicId, TopicImage};
use records::{LeaderEpoch, Offset};
use wire::ErrorCode;
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};

use super::group_fields::{check_id_lengths, to_owned_name};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version that names topics by id.
const TOPIC_IDS_SINCE: i16 = 10;

/// First version with an error for a group that does not exist.
const GROUP_ID_NOT_FOUND_SINCE: i16 = 9;

/// An OffsetCommit response under construction, with the positions that still wait for the group's
/// outcomes.
#[derive(Default)]
pub(super) struct CommitResponseBuilder {
    topics: Vec<OffsetCommitResponseTopic>,
    /// Positions in `topics`: topic and partition of each offset that the group commits, in order.
    pending_positions: Vec<(usize, usize)>,
}

/// Commits a group's offsets at its coordinator. Unknown partitions get their error here and are
/// not passed on.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: OffsetCommitRequest,
) -> Reply {
    let image = server.broker.image();
    let mut builder = CommitResponseBuilder::default();
    let mut topics = Vec::with_capacity(request.topics.len());
    let id_error = check_id_lengths(&request.group_id, &request.member_id, None).err();
    for topic in &request.topics {
        topics.extend(builder.add_topic(
            &image,
            context.version >= TOPIC_IDS_SINCE,
            topic,
            id_error,
        ));
    }

    if topics.is_empty() {
        return Reply::Now(context.encode_response(&builder.into_response()));
    }

    let commit = CommitOffsets {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        instance_id: to_owned_name(request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        retention_ms: (request.retention_time_ms >= 0).then_some(request.retention_time_ms),
        // From this version, clients understand `GroupIdNotFound` and `StaleMemberEpoch`.
        knows_member_epochs: context.version >= GROUP_ID_NOT_FOUND_SINCE,
        transaction: None,
        topics,
    };

    let groups = server.broker.groups().clone();
    Reply::later(async move {
        match groups.request(GroupRequest::CommitOffsets(commit)).await {
            GroupReply::CommitOffsets(results) => builder.set_results(&results),
            other => unreachable!("a commit was answered with {other:?}"),
        }
        context.encode_response(&builder.into_response())
    })
}

impl CommitResponseBuilder {
    /// Adds a requested topic to the response, with errors for unknown partitions, or with
    /// `request_error` for all. Returns the other offsets for the coordinator to commit, or `None`
    /// if there are none.
    pub(super) fn add_topic(
        &mut self,
        image: &Image,
        uses_topic_ids: bool,
        requested: &OffsetCommitRequestTopic,
        request_error: Option<ErrorCode>,
    ) -> Option<CommitTopic> {
        let (topic, unknown_topic_error) = if uses_topic_ids {
            (
                image.topic_by_id(TopicId(requested.topic_id)),
                ErrorCode::UnknownTopicId,
            )
        } else {
            (
                image.topic(&requested.name),
                ErrorCode::UnknownTopicOrPartition,
            )
        };
        let topic: Option<&TopicImage> = topic.map(|topic| &**topic);

        let mut partitions = Vec::with_capacity(requested.partitions.len());
        let mut to_commit = Vec::with_capacity(requested.partitions.len());
        for partition in &requested.partitions {
            let partition_index = partition.partition_index;
            let error = match topic {
                _ if request_error.is_some() => request_error,
                None => Some(unknown_topic_error),
                Some(topic) if topic.partition(partition_index).is_none() => {
                    Some(ErrorCode::UnknownTopicOrPartition)
                }
                Some(_) => None,
            };
            if error.is_none() {
                self.pending_positions
                    .push((self.topics.len(), partitions.len()));
                to_commit.push(to_commit_partition(partition));
            }

            partitions.push(OffsetCommitResponsePartition {
                partition_index,
                error_code: error.unwrap_or(ErrorCode::None).number(),
            });
        }

        self.topics.push(OffsetCommitResponseTopic {
            name: requested.name.deep_copy(),
            topic_id: requested.topic_id,
            partitions,
        });

        if to_commit.is_empty() {
            return None;
        }

        let topic = topic?;
        Some(CommitTopic {
            topic: topic.name.to_string(),
            topic_id: Some(*topic.id.0.as_bytes()),
            partitions: to_commit,
        })
    }

    /// Sets `error` for every partition that was passed to the coordinator.
    pub(super) fn fail_pending(&mut self, error: ErrorCode) {
        for (topic, partition) in &self.pending_positions {
            let entry = self.topics.get_mut(*topic);
            if let Some(entry) = entry.and_then(|topic| topic.partitions.get_mut(*partition)) {
                entry.error_code = error.number();
            }
        }
    }

    /// Fills in the coordinator's result for every partition that was passed to it. `results` are
    /// in the same order.
    pub(super) fn set_results(&mut self, results: &[TopicResult]) {
        let results = results.iter().flat_map(|topic| &topic.partitions);
        for ((topic, partition), result) in self.pending_positions.iter().zip(results) {
            let entry = self.topics.get_mut(*topic);
            if let Some(entry) = entry.and_then(|topic| topic.partitions.get_mut(*partition)) {
                entry.error_code = result.error.error_code().number();
            }
        }
    }

    pub(super) fn into_response(self) -> OffsetCommitResponse {
        OffsetCommitResponse {
            topics: self.topics,
            ..OffsetCommitResponse::default()
        }
    }
}

fn to_commit_partition(partition: &OffsetCommitRequestPartition) -> CommitPartition {
    CommitPartition {
        partition: partition.partition_index,
        offset: Offset(partition.committed_offset),
        leader_epoch: LeaderEpoch(partition.committed_leader_epoch.max(LeaderEpoch::NONE.0)),
        metadata: partition
            .committed_metadata
            .as_deref()
            .unwrap_or_default()
            .to_owned(),
    }
}
