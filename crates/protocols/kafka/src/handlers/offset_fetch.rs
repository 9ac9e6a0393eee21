//! OffsetFetch (9), versions 1 to 10: returns committed offsets of groups.
//!
//! Versions 1 to 7 name one group, later ones several (KIP-709). Null topics mean all. A partition
//! without a committed offset gets -1 and no error, even if its topic does not exist. Topics are
//! named by id from version 10: an unknown id gets UnknownTopicId, and a request for all topics
//! leaves out deleted ones, as they have no id.
//!
//! With `require_stable`, an offset that an open transaction may change gets UnstableOffsetCommit
//! (KIP-447).
//!
//! From version 9, a member of a consumer or streams group sends its id and epoch, which must be
//! current.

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

use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version that names several groups.
const BATCHED_SINCE: i16 = 8;

/// First version that names topics by id.
const TOPIC_IDS_SINCE: i16 = 10;

/// The request for one group, and its response so far.
struct PendingGroupFetch {
    request: FetchOffsets,
    /// The requested topics, in order; empty if the request is for all.
    topics: Vec<OffsetFetchResponseTopics>,
    /// Indexes of the `topics` whose offsets are read from the group, in order.
    pending_topics: Vec<usize>,
}

/// Responds with the committed offsets of each requested group. Before `BATCHED_SINCE`, a request
/// has only one group.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: OffsetFetchRequest,
) -> Reply {
    let uses_topic_ids = context.version >= TOPIC_IDS_SINCE;
    let image = server.broker.image();
    let require_stable = request.require_stable;
    let requested_groups = if context.version >= BATCHED_SINCE {
        request.groups
    } else {
        vec![to_batched_request(request)]
    };
    let pending_fetch =
        |group| PendingGroupFetch::new(&image, group, uses_topic_ids, require_stable);
    let pending_fetches: Vec<PendingGroupFetch> =
        requested_groups.iter().map(pending_fetch).collect();
    let groups = server.broker.groups().clone();
    Reply::later(async move {
        let mut results = Vec::with_capacity(pending_fetches.len());
        for pending_fetch in pending_fetches {
            results.push(
                pending_fetch
                    .fetch_offsets(&groups, &image, uses_topic_ids)
                    .await,
            );
        }

        if context.version >= BATCHED_SINCE {
            // A group with an error lists no topics.
            for group in results.iter_mut().filter(|group| !is_ok(group)) {
                group.topics.clear();
            }
            return context.encode_response(&OffsetFetchResponse {
                groups: results,
                ..OffsetFetchResponse::default()
            });
        }

        let result = results.into_iter().next().unwrap_or_default();
        context.encode_response(&to_single_group_response(result))
    })
}

/// Converts a request for one group to the form of later versions.
fn to_batched_request(request: OffsetFetchRequest) -> OffsetFetchRequestGroup {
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

impl PendingGroupFetch {
    /// Prepares the request to the coordinator for one group, and a response without offsets.
    /// Topics with an unknown id get their error here.
    fn new(
        image: &Image,
        group: &OffsetFetchRequestGroup,
        uses_topic_ids: bool,
        require_stable: bool,
    ) -> PendingGroupFetch {
        let group_id = group.group_id.to_string();
        let mut topics = Vec::new();
        let mut pending_topics = Vec::new();
        let to_fetch = group.topics.as_ref().map(|requested_topics| {
            let mut to_fetch = Vec::with_capacity(requested_topics.len());
            for topic in requested_topics {
                let existing = if uses_topic_ids {
                    image.topic_by_id(TopicId(topic.topic_id))
                } else {
                    image.topic(&topic.name)
                };

                // The topic need not exist: offsets may outlive it.
                let name = existing.map(|existing| existing.name.to_string());
                let name = name.or_else(|| (!uses_topic_ids).then(|| topic.name.to_string()));
                let error = match name {
                    Some(_) => ErrorCode::None,
                    None => ErrorCode::UnknownTopicId,
                };

                if let Some(name) = name {
                    pending_topics.push(topics.len());
                    to_fetch.push(TopicPartitions {
                        topic: name,
                        topic_id: existing.map(|existing| *existing.id.0.as_bytes()),
                        partitions: topic.partition_indexes.clone(),
                    });
                }

                topics.push(OffsetFetchResponseTopics {
                    name: topic.name.deep_copy(),
                    topic_id: topic.topic_id,
                    partitions: topic
                        .partition_indexes
                        .iter()
                        .map(|index| no_offset_response(*index, error))
                        .collect(),
                });
            }
            to_fetch
        });

        let member_id = group.member_id.as_deref().unwrap_or_default();
        let member = (group.member_epoch >= 0).then(|| (member_id.to_owned(), group.member_epoch));
        let fetch = FetchOffsets {
            group_id,
            member,
            topics: to_fetch,
            require_stable,
        };
        PendingGroupFetch {
            request: fetch,
            topics,
            pending_topics,
        }
    }

    /// Fetches the offsets from the group's coordinator, and completes the group's response with
    /// them.
    async fn fetch_offsets(
        self,
        groups: &Groups,
        image: &Image,
        uses_topic_ids: bool,
    ) -> OffsetFetchResponseGroup {
        let group_id = Str::from(&self.request.group_id);
        let is_all_topics = self.request.topics.is_none();
        let mut topics = self.topics;
        let fetched = match groups
            .request(GroupRequest::FetchOffsets(self.request))
            .await
        {
            GroupReply::FetchOffsets(Ok(fetched)) => fetched,
            GroupReply::FetchOffsets(Err(error)) => {
                return OffsetFetchResponseGroup {
                    group_id,
                    topics,
                    error_code: error.error_code().number(),
                };
            }
            other => unreachable!("a fetch of offsets was answered with {other:?}"),
        };

        if is_all_topics {
            topics = fetched
                .iter()
                .filter_map(|topic| to_response_topic(image, topic, uses_topic_ids))
                .collect();
        } else {
            for (index, fetched_topic) in self.pending_topics.iter().zip(&fetched) {
                if let Some(topic) = topics.get_mut(*index) {
                    topic.partitions = fetched_topic
                        .partitions
                        .iter()
                        .map(to_response_partition)
                        .collect();
                }
            }
        }
        OffsetFetchResponseGroup {
            group_id,
            topics,
            ..OffsetFetchResponseGroup::default()
        }
    }
}

/// Converts a topic's committed offsets for the response to a request for all topics. `None` if the
/// version names topics by id, and this topic was deleted or recreated since the commit.
fn to_response_topic(
    image: &Image,
    fetched: &FetchedTopic,
    uses_topic_ids: bool,
) -> Option<OffsetFetchResponseTopics> {
    let current_id = image.topic(&fetched.topic).map(|topic| topic.id.0);
    let committed_id = fetched.topic_id.map(Uuid::from_bytes);
    let is_gone = current_id.is_none() || committed_id.is_some_and(|id| current_id != Some(id));
    if uses_topic_ids && is_gone {
        return None;
    }

    Some(OffsetFetchResponseTopics {
        name: Str::from(&fetched.topic),
        topic_id: current_id.unwrap_or_default(),
        partitions: fetched
            .partitions
            .iter()
            .map(to_response_partition)
            .collect(),
    })
}

/// The response for one partition: its committed offset, none, or `UnstableOffsetCommit`.
fn to_response_partition(fetched: &FetchedPartition) -> OffsetFetchResponsePartitions {
    match &fetched.offset {
        _ if fetched.is_unstable => {
            no_offset_response(fetched.partition, ErrorCode::UnstableOffsetCommit)
        }
        None => no_offset_response(fetched.partition, ErrorCode::None),
        Some(CommittedOffset {
            offset,
            leader_epoch,
            metadata,
            ..
        }) => OffsetFetchResponsePartitions {
            partition_index: fetched.partition,
            committed_offset: offset.0,
            committed_leader_epoch: leader_epoch.0,
            metadata: Some(Str::from(&**metadata)),
            ..OffsetFetchResponsePartitions::default()
        },
    }
}

/// The response for a partition without an offset.
fn no_offset_response(partition_index: i32, error: ErrorCode) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        metadata: Some(Str::EMPTY),
        error_code: error.number(),
        ..OffsetFetchResponsePartitions::default()
    }
}

/// The response of versions 1 to 7, which has one group.
///
/// If the group has an error, every partition has it, too. Kafka leaves the partitions out from
/// version 2 on. But aiokafka 0.14 only looks at partitions: it would conclude that the group has
/// no offsets, and read everything again.
fn to_single_group_response(group: OffsetFetchResponseGroup) -> OffsetFetchResponse {
    let has_group_error = !is_ok(&group);
    // Such clients look for the coordinator again after `NotCoordinator`, but treat
    // `CoordinatorNotAvailable` as fatal.
    let partition_error = match ErrorCode::from_wire(group.error_code) {
        ErrorCode::CoordinatorNotAvailable => ErrorCode::NotCoordinator.number(),
        error => error.number(),
    };
    let topics = group
        .topics
        .into_iter()
        .map(|topic| OffsetFetchResponseTopic {
            name: topic.name,
            partitions: topic
                .partitions
                .into_iter()
                .map(|partition| OffsetFetchResponsePartition {
                    partition_index: partition.partition_index,
                    committed_offset: partition.committed_offset,
                    committed_leader_epoch: partition.committed_leader_epoch,
                    metadata: partition.metadata,
                    error_code: if has_group_error {
                        partition_error
                    } else {
                        partition.error_code
                    },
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
