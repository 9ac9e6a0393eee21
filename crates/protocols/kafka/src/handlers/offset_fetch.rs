//! OffsetFetch (9), versions 1 to 10: returns committed offsets of groups.
//!
//! Versions 1 to 7 name one group, later ones several (KIP-709). Null topics mean all. A partition
//! without a committed offset gets -1 and no error, even if its topic does not exist. Topics are named
//! by id from version 10: an unknown id gets UnknownTopicId, and a request for all topics leaves out
//! deleted ones, as they have no id.
//!
//! With `require_stable`, an offset that an open transaction may change gets UnstableOffsetCommit (KIP-447).
//!
//! From version 9, a member of a consumer or streams group sends its id and epoch, which must be current.

use std::sync::Arc;

use broker::groups::{
    CommittedOffset, FetchOffsets, FetchedPartition, FetchedTopic, GroupReply, GroupRequest,
    Groups, TopicPartitions,
};
use broker::{Image, TopicId};
use uuid::Uuid;
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use wire::{ErrorCode, Str};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// First version that names several groups.
const GROUPS_SINCE: i16 = 8;

/// First version that names topics by id.
const IDS_SINCE: i16 = 10;

/// The request for one group, and its response so far.
struct GroupFetchDraft {
    fetch: FetchOffsets,
    /// The requested topics, in order; empty if the request is for all.
    topics: Vec<OffsetFetchResponseTopics>,
    /// Indexes of the `topics` whose offsets are read from the group, in order.
    open: Vec<usize>,
}

/// Answers with the committed offsets of each requested group. Before `GROUPS_SINCE`, a request has only one group.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: OffsetFetchRequest) -> Reply {
    let by_id = call.version >= IDS_SINCE;
    let image = shared.broker.image();
    let require_stable = request.require_stable;
    let asked = if call.version >= GROUPS_SINCE { request.groups } else { vec![single(request)] };
    let draft = |group| GroupFetchDraft::new(&image, group, by_id, require_stable);
    let drafts: Vec<GroupFetchDraft> = asked.iter().map(draft).collect();
    let groups = shared.broker.groups().clone();
    Reply::later(async move {
        let mut answered = Vec::with_capacity(drafts.len());
        for draft in drafts {
            answered.push(draft.ask(&groups, &image, by_id).await);
        }

        if call.version >= GROUPS_SINCE {
            for group in answered.iter_mut().filter(|group| !is_ok(group)) {
                group.topics.clear();
            }
            return call.answer(&OffsetFetchResponse {
                groups: answered,
                ..OffsetFetchResponse::default()
            });
        }

        let only = answered.into_iter().next().unwrap_or_default();
        call.answer(&for_one_group(only))
    })
}

/// Converts a request for one group to the form of later versions.
fn single(request: OffsetFetchRequest) -> OffsetFetchRequestGroup {
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            partition_indexes: topic.partition_indexes,
            ..OffsetFetchRequestTopics::default()
        });
        topics.collect()
    });
    OffsetFetchRequestGroup {
        group_id: request.group_id,
        topics,
        ..OffsetFetchRequestGroup::default()
    }
}

impl GroupFetchDraft {
    /// Prepares the request to one group, and a response without offsets. Topics with an unknown id get their error here.
    fn new(
        image: &Image,
        asked: &OffsetFetchRequestGroup,
        by_id: bool,
        require_stable: bool,
    ) -> GroupFetchDraft {
        let group_id = asked.group_id.to_string();
        let mut topics = Vec::new();
        let mut open = Vec::new();
        let to_fetch = asked.topics.as_ref().map(|listed| {
            let mut to_fetch = Vec::with_capacity(listed.len());
            for topic in listed {
                let existing = if by_id {
                    image.topic_by_id(TopicId(topic.topic_id))
                } else {
                    image.topic(&topic.name)
                };

                // The topic need not exist: offsets may outlive it.
                let name = existing.map(|existing| existing.name.to_string());
                let name = name.or_else(|| (!by_id).then(|| topic.name.to_string()));
                let error = match name {
                    Some(_) => ErrorCode::None,
                    None => ErrorCode::UnknownTopicId,
                };

                if let Some(name) = name {
                    open.push(topics.len());
                    to_fetch.push(TopicPartitions {
                        topic: name,
                        topic_id: existing.map(|existing| *existing.id.0.as_bytes()),
                        partitions: topic.partition_indexes.clone(),
                    });
                }

                topics.push(OffsetFetchResponseTopics {
                    name: topic.name.detach(),
                    topic_id: topic.topic_id,
                    partitions: topic
                        .partition_indexes
                        .iter()
                        .map(|number| nothing(*number, error))
                        .collect(),
                });
            }
            to_fetch
        });

        let member_id = asked.member_id.as_deref().unwrap_or_default();
        let member = (asked.member_epoch >= 0).then(|| (member_id.to_owned(), asked.member_epoch));
        let fetch = FetchOffsets { group_id, member, topics: to_fetch, require_stable };
        GroupFetchDraft { fetch, topics, open }
    }

    /// Fetches the offsets from the group's coordinator, and completes the group's response with them.
    async fn ask(self, groups: &Groups, image: &Image, by_id: bool) -> OffsetFetchResponseGroup {
        let group_id = Str::from(&self.fetch.group_id);
        let everything = self.fetch.topics.is_none();
        let mut topics = self.topics;
        let fetched = match groups.request(GroupRequest::FetchOffsets(self.fetch)).await {
            GroupReply::FetchOffsets(Ok(fetched)) => fetched,
            GroupReply::FetchOffsets(Err(error)) => {
                return OffsetFetchResponseGroup {
                    group_id,
                    topics,
                    error_code: error.code().number(),
                };
            }
            other => unreachable!("a fetch of offsets was answered with {other:?}"),
        };

        if everything {
            topics = fetched.iter().filter_map(|topic| shown(image, topic, by_id)).collect();
        } else {
            for (at, found) in self.open.iter().zip(&fetched) {
                if let Some(topic) = topics.get_mut(*at) {
                    topic.partitions = found.partitions.iter().map(partition).collect();
                }
            }
        }
        OffsetFetchResponseGroup { group_id, topics, ..OffsetFetchResponseGroup::default() }
    }
}

/// Converts a topic for the response to a request for all topics. `None` if the version names topics by id and this one was
/// deleted.
fn shown(image: &Image, found: &FetchedTopic, by_id: bool) -> Option<OffsetFetchResponseTopics> {
    let now = image.topic(&found.topic).map(|topic| topic.id.0);
    let committed = found.topic_id.map(Uuid::from_bytes);
    let is_gone = now.is_none() || committed.is_some_and(|id| now != Some(id));
    if by_id && is_gone {
        return None;
    }

    Some(OffsetFetchResponseTopics {
        name: Str::from(&found.topic),
        topic_id: now.unwrap_or_default(),
        partitions: found.partitions.iter().map(partition).collect(),
    })
}

/// The response for one partition: its committed offset, none, or `UnstableOffsetCommit`.
fn partition(found: &FetchedPartition) -> OffsetFetchResponsePartitions {
    match &found.offset {
        _ if found.is_unstable => nothing(found.partition, ErrorCode::UnstableOffsetCommit),
        None => nothing(found.partition, ErrorCode::None),
        Some(CommittedOffset { offset, leader_epoch, metadata, .. }) => {
            OffsetFetchResponsePartitions {
                partition_index: found.partition,
                committed_offset: offset.0,
                committed_leader_epoch: leader_epoch.0,
                metadata: Some(Str::from(&**metadata)),
                ..OffsetFetchResponsePartitions::default()
            }
        }
    }
}

/// The response for a partition without an offset.
fn nothing(number: i32, error: ErrorCode) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index: number,
        committed_offset: -1,
        metadata: Some(Str::EMPTY),
        error_code: error.number(),
        ..OffsetFetchResponsePartitions::default()
    }
}

/// The response of versions 1 to 7, which has one group.
///
/// If the group was refused, every partition has the error, too. Kafka leaves the partitions out from version 2 on. But aiokafka
/// 0.14 only looks at partitions: it would conclude that the group has no offsets, and read everything again.
fn for_one_group(group: OffsetFetchResponseGroup) -> OffsetFetchResponse {
    let refused = !is_ok(&group);
    // Such clients look for the coordinator again after `NotCoordinator`, but treat `CoordinatorNotAvailable` as fatal.
    let of_partitions = match ErrorCode::from_wire(group.error_code) {
        ErrorCode::CoordinatorNotAvailable => ErrorCode::NotCoordinator.number(),
        error => error.number(),
    };
    let topics = group.topics.into_iter().map(|topic| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic
            .partitions
            .into_iter()
            .map(|found| OffsetFetchResponsePartition {
                partition_index: found.partition_index,
                committed_offset: found.committed_offset,
                committed_leader_epoch: found.committed_leader_epoch,
                metadata: found.metadata,
                error_code: if refused { of_partitions } else { found.error_code },
            })
            .collect(),
    });

    OffsetFetchResponse {
        topics: topics.collect(),
        error_code: group.error_code,
        ..OffsetFetchResponse::default()
    }
}

fn is_ok(group: &OffsetFetchResponseGroup) -> bool {
    group.error_code == ErrorCode::None.number()
}
