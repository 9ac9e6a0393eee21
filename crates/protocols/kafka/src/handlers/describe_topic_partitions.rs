//! DescribeTopicPartitions (75), version 0: topics and partitions in pages (KIP-966).
//!
//! Topics are sorted by name. A page has as many partitions as the client and the broker allow, and
//! names the start of the next page. Topics that do not exist are only listed if the request named
//! them.
//!
//! Gap: the list of last known eligible replicas is always empty.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::limits::DESCRIBE_PARTITIONS_MAX;
use broker::{Broker, Image, PartitionImage, TopicImage, check_topic_name, is_internal};
use wire::messages::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use wire::{ErrorCode, Str};

use super::leadership::Leadership;
use super::permissions::{self, AuthorizedOperations};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// A page that is being filled.
struct Page<'a> {
    broker: &'a Broker,
    image: &'a Image,
    /// The first partition of the first topic, unless this is the first page.
    cursor: Option<&'a Cursor>,
    partitions_left: usize,
    topics: Vec<DescribeTopicPartitionsResponseTopic>,
    next_cursor: Option<Cursor>,
}

/// Responds with one page of partitions, sorted by topic name, and a cursor if more follow. A
/// request without topics means all that the client may describe.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeTopicPartitionsRequest,
) -> Reply {
    let image = server.broker.image();
    if let Err(error) = check_cursor(&request) {
        return Reply::Now(context.encode_response(&error_response(&request, error)));
    }

    let limit = usize::try_from(request.response_partition_limit).unwrap_or_default();
    let mut page = Page {
        broker: &server.broker,
        image: &image,
        cursor: request.cursor.as_ref(),
        partitions_left: limit.clamp(1, DESCRIBE_PARTITIONS_MAX),
        topics: Vec::new(),
        next_cursor: None,
    };

    let first_name = request
        .cursor
        .as_ref()
        .map_or("", |cursor| cursor.topic_name.as_str());
    if request.topics.is_empty() {
        // The image is sorted by name.
        let topics = image.topics().skip_while(|topic| &*topic.name < first_name);
        for topic in topics.filter(|topic| {
            context
                .authorizer
                .as_ref()
                .is_none_or(|authorizer| authorizer.can_describe_topic(&topic.name))
        }) {
            if !page.add_topic(topic) {
                break;
            }
        }
    } else {
        let names: BTreeSet<&str> = request.topics.iter().map(|topic| &*topic.name).collect();
        for name in names.range(first_name..) {
            let has_space = match image.topic(name) {
                Some(topic) => page.add_topic(topic),
                None => page.add_unknown_topic(name),
            };
            if !has_space {
                break;
            }
        }
    }

    let response = DescribeTopicPartitionsResponse {
        topics: page.topics,
        next_cursor: page.next_cursor,
        ..DescribeTopicPartitionsResponse::default()
    };
    Reply::Now(context.encode_response(&response))
}

/// Checks that the cursor, if there is one, names a requested topic and a partition that is not
/// negative.
fn check_cursor(request: &DescribeTopicPartitionsRequest) -> Result<(), ErrorCode> {
    let Some(cursor) = &request.cursor else {
        return Ok(());
    };
    let is_named = request.topics.is_empty()
        || request
            .topics
            .iter()
            .any(|topic| topic.name == cursor.topic_name);
    if is_named && cursor.partition_index >= 0 {
        return Ok(());
    }
    Err(ErrorCode::InvalidRequest)
}

impl Page<'_> {
    /// Adds as many partitions of a topic as fit into the response page, and sets the next cursor
    /// if some do not. Returns whether the caller may go on with the next topic.
    fn add_topic(&mut self, topic: &TopicImage) -> bool {
        if !self.check_space_for(&topic.name) {
            return false;
        }

        let first_partition = match self.cursor {
            Some(cursor) if cursor.topic_name == *topic.name => cursor.partition_index,
            _ => 0,
        };
        let skipped = usize::try_from(first_partition).unwrap_or_default();
        let partitions: Vec<_> = (0..)
            .zip(&topic.partitions)
            .skip(skipped)
            .take(self.partitions_left)
            .map(|(partition_index, partition)| {
                describe_partition(self.broker, self.image, topic, partition_index, partition)
            })
            .collect();

        self.partitions_left -= partitions.len();
        let end = skipped.saturating_add(partitions.len());
        if end < topic.partitions.len() {
            self.next_cursor = Some(Cursor {
                topic_name: Str::from(&*topic.name),
                partition_index: i32::try_from(end).unwrap_or(i32::MAX),
            });
        }

        self.topics.push(DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::None.number(),
            name: Some(Str::from(&*topic.name)),
            topic_id: topic.id.0,
            is_internal: topic.internal,
            partitions,
            // All operations are listed here. Authorization later removes those that the client may
            // not perform.
            topic_authorized_operations: permissions::topic(AuthorizedOperations::Included),
        });
        self.next_cursor.is_none()
    }

    /// Adds an error for a topic that does not exist. Returns false if the page is full.
    fn add_unknown_topic(&mut self, name: &str) -> bool {
        if !self.check_space_for(name) {
            return false;
        }

        let error = match check_topic_name(name) {
            Ok(()) => ErrorCode::UnknownTopicOrPartition,
            Err(invalid_name) => invalid_name.error_code(),
        };
        self.topics.push(DescribeTopicPartitionsResponseTopic {
            error_code: error.number(),
            name: Some(Str::from(name)),
            is_internal: is_internal(name),
            // All operations are listed here. Authorization later removes those that the client may
            // not perform.
            topic_authorized_operations: permissions::topic(AuthorizedOperations::Included),
            ..DescribeTopicPartitionsResponseTopic::default()
        });
        true
    }

    /// Whether the page has space for another topic. If not, sets the next cursor to the topic
    /// `name`.
    fn check_space_for(&mut self, name: &str) -> bool {
        if self.partitions_left == 0 {
            self.next_cursor = Some(Cursor {
                topic_name: Str::from(name),
                partition_index: 0,
            });
        }
        self.partitions_left > 0
    }
}

/// Describes one partition for the response: its leader, replicas, ISR and eligible leader replicas
/// (KIP-966).
fn describe_partition(
    broker: &Broker,
    image: &Image,
    topic: &TopicImage,
    partition_index: i32,
    partition: &PartitionImage,
) -> DescribeTopicPartitionsResponsePartition {
    let leadership = Leadership::describe(broker, image, topic, partition_index, partition);
    DescribeTopicPartitionsResponsePartition {
        error_code: leadership.error_code,
        partition_index,
        leader_id: leadership.leader_id,
        leader_epoch: leadership.leader_epoch,
        replica_nodes: leadership.replicas,
        isr_nodes: leadership.in_sync,
        eligible_leader_replicas: Some(
            partition
                .election_state
                .eligible
                .iter()
                .map(|node| node.0)
                .collect(),
        ),
        last_known_elr: Some(Vec::new()),
        offline_replicas: leadership.offline,
    }
}

/// The response that gives every requested topic the same error.
fn error_response(
    request: &DescribeTopicPartitionsRequest,
    error: ErrorCode,
) -> DescribeTopicPartitionsResponse {
    let topics = request
        .topics
        .iter()
        .map(|topic| DescribeTopicPartitionsResponseTopic {
            error_code: error.number(),
            name: Some(topic.name.clone()),
            ..DescribeTopicPartitionsResponseTopic::default()
        });
    DescribeTopicPartitionsResponse {
        topics: topics.collect(),
        ..DescribeTopicPartitionsResponse::default()
    }
}
