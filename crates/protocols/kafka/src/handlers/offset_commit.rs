//! OffsetCommit (8), versions 2 to 10: commits offsets of a group.
//!
//! Topics are named by id from version 10. Partitions that do not exist get an error each
//! (UnknownTopicOrPartition, UnknownTopicId), and the others are committed. The retention time of
//! versions 2 to 4 is stored with the offset. From version 9 the error for an unknown group is
//! GroupIdNotFound (KIP-848).
//!
//! Gap: group ids longer than 1 KiB are refused, unlike in Kafka.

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

use super::group_fields::{check_names, name};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// First version that names topics by id.
const IDS_SINCE: i16 = 10;

/// First version with an error for a group that does not exist.
const GROUP_ID_NOT_FOUND_SINCE: i16 = 9;

/// An OffsetCommit response under construction, with the positions that still wait for the group's outcomes.
#[derive(Default)]
pub(super) struct CommitDraft {
    topics: Vec<OffsetCommitResponseTopic>,
    /// Positions in `topics`: topic and partition of each offset that the group commits, in order.
    open: Vec<(usize, usize)>,
}

/// Commits a group's offsets at its coordinator. Partitions that are refused beforehand are not passed on.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: OffsetCommitRequest) -> Reply {
    let image = shared.broker.image();
    let mut draft = CommitDraft::default();
    let mut topics = Vec::with_capacity(request.topics.len());
    let too_long = check_names(&request.group_id, &request.member_id, None).err();
    for topic in &request.topics {
        topics.extend(draft.add_topic(&image, call.version >= IDS_SINCE, topic, too_long));
    }

    if topics.is_empty() {
        return Reply::Now(call.answer(&draft.response()));
    }

    let commit = CommitOffsets {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        instance_id: name(request.group_instance_id),
        generation: request.generation_id_or_member_epoch,
        retention_ms: (request.retention_time_ms >= 0).then_some(request.retention_time_ms),
        knows_member_epochs: call.version >= GROUP_ID_NOT_FOUND_SINCE,
        transaction: None,
        topics,
    };

    let groups = shared.broker.groups().clone();
    Reply::later(async move {
        match groups.request(GroupRequest::CommitOffsets(commit)).await {
            GroupReply::CommitOffsets(results) => draft.settle(&results),
            other => unreachable!("a commit was answered with {other:?}"),
        }
        call.answer(&draft.response())
    })
}

impl CommitDraft {
    /// Adds a requested topic to the response, with errors for unknown partitions, or `refused` for all. Returns the remaining
    /// offsets, for the group to commit.
    pub(super) fn add_topic(
        &mut self,
        image: &Image,
        by_id: bool,
        asked: &OffsetCommitRequestTopic,
        refused: Option<ErrorCode>,
    ) -> Option<CommitTopic> {
        let (topic, unknown) = if by_id {
            (image.topic_by_id(TopicId(asked.topic_id)), ErrorCode::UnknownTopicId)
        } else {
            (image.topic(&asked.name), ErrorCode::UnknownTopicOrPartition)
        };
        let topic: Option<&TopicImage> = topic.map(|topic| &**topic);

        let mut partitions = Vec::with_capacity(asked.partitions.len());
        let mut to_commit = Vec::with_capacity(asked.partitions.len());
        for partition in &asked.partitions {
            let number = partition.partition_index;
            let error = match topic {
                _ if refused.is_some() => refused,
                None => Some(unknown),
                Some(topic) if topic.partition(number).is_none() => {
                    Some(ErrorCode::UnknownTopicOrPartition)
                }
                Some(_) => None,
            };
            if error.is_none() {
                self.open.push((self.topics.len(), partitions.len()));
                to_commit.push(commit(partition));
            }

            partitions.push(OffsetCommitResponsePartition {
                partition_index: number,
                error_code: error.unwrap_or(ErrorCode::None).number(),
            });
        }

        self.topics.push(OffsetCommitResponseTopic {
            name: asked.name.detach(),
            topic_id: asked.topic_id,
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

    /// Sets `error` for every partition that was passed to the group.
    pub(super) fn refuse(&mut self, error: ErrorCode) {
        for (topic, partition) in &self.open {
            let entry = self.topics.get_mut(*topic);
            if let Some(entry) = entry.and_then(|topic| topic.partitions.get_mut(*partition)) {
                entry.error_code = error.number();
            }
        }
    }

    /// Fills in the group's outcome for every partition that was passed to it. `results` are in the same order.
    pub(super) fn settle(&mut self, results: &[TopicResult]) {
        let results = results.iter().flat_map(|topic| &topic.partitions);
        for ((topic, partition), result) in self.open.iter().zip(results) {
            let entry = self.topics.get_mut(*topic);
            if let Some(entry) = entry.and_then(|topic| topic.partitions.get_mut(*partition)) {
                entry.error_code = result.error.code().number();
            }
        }
    }

    pub(super) fn response(self) -> OffsetCommitResponse {
        OffsetCommitResponse { topics: self.topics, ..OffsetCommitResponse::default() }
    }
}

fn commit(partition: &OffsetCommitRequestPartition) -> CommitPartition {
    CommitPartition {
        partition: partition.partition_index,
        offset: Offset(partition.committed_offset),
        leader_epoch: LeaderEpoch(partition.committed_leader_epoch.max(LeaderEpoch::NONE.0)),
        metadata: partition.committed_metadata.as_deref().unwrap_or_default().to_owned(),
    }
}
