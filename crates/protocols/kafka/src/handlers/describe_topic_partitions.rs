//! DescribeTopicPartitions (75), version 0: topics and partitions in pages (KIP-966).
//!
//! Topics are sorted by name. A page has as many partitions as the client and the broker allow, and
//! names the start of the next page. Topics that do not exist are only listed if the request named them.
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
use super::permissions;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// A page that is being filled.
struct Page<'a> {
    broker: &'a Broker,
    image: &'a Image,
    /// The first partition of the first topic, unless this is the first page.
    cursor: Option<&'a Cursor>,
    left: usize,
    topics: Vec<DescribeTopicPartitionsResponseTopic>,
    next: Option<Cursor>,
}

/// Answers with one page of partitions, in the order of the topics' names, and a cursor if more follow. A request without topics means
/// all that the client may see.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: DescribeTopicPartitionsRequest,
) -> Reply {
    let image = shared.broker.image();
    if let Err(error) = check(&request) {
        return Reply::Now(call.answer(&refused(&request, error)));
    }

    let limit = usize::try_from(request.response_partition_limit).unwrap_or_default();
    let mut page = Page {
        broker: &shared.broker,
        image: &image,
        cursor: request.cursor.as_ref(),
        left: limit.clamp(1, DESCRIBE_PARTITIONS_MAX),
        topics: Vec::new(),
        next: None,
    };

    let first_name = request.cursor.as_ref().map_or("", |cursor| cursor.topic_name.as_str());
    if request.topics.is_empty() {
        // The image is sorted by name.
        let topics = image.topics().skip_while(|topic| &*topic.name < first_name);
        for topic in topics.filter(|it| call.rights.as_ref().is_none_or(|may| may.see(&it.name))) {
            if !page.add(topic) {
                break;
            }
        }
    } else {
        let names: BTreeSet<&str> = request.topics.iter().map(|topic| &*topic.name).collect();
        for name in names.range(first_name..) {
            let has_room = match image.topic(name) {
                Some(topic) => page.add(topic),
                None => page.add_unknown(name),
            };
            if !has_room {
                break;
            }
        }
    }

    let response = DescribeTopicPartitionsResponse {
        topics: page.topics,
        next_cursor: page.next,
        ..DescribeTopicPartitionsResponse::default()
    };
    Reply::Now(call.answer(&response))
}

/// Whether the cursor is valid for the requested topics.
fn check(request: &DescribeTopicPartitionsRequest) -> Result<(), ErrorCode> {
    let Some(cursor) = &request.cursor else { return Ok(()) };
    let is_named = request.topics.is_empty()
        || request.topics.iter().any(|topic| topic.name == cursor.topic_name);
    if is_named && cursor.partition_index >= 0 {
        return Ok(());
    }
    Err(ErrorCode::InvalidRequest)
}

impl Page<'_> {
    /// Adds a topic, as far as there is room. Returns whether there is room for more.
    fn add(&mut self, topic: &TopicImage) -> bool {
        if !self.has_room(&topic.name) {
            return false;
        }

        let first = match self.cursor {
            Some(cursor) if cursor.topic_name == *topic.name => cursor.partition_index,
            _ => 0,
        };
        let skipped = usize::try_from(first).unwrap_or_default();
        let partitions: Vec<_> = (0..)
            .zip(&topic.partitions)
            .skip(skipped)
            .take(self.left)
            .map(|(number, partition)| {
                describe_partition(self.broker, self.image, topic, number, partition)
            })
            .collect();

        self.left -= partitions.len();
        let end = skipped.saturating_add(partitions.len());
        if end < topic.partitions.len() {
            self.next = Some(Cursor {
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
            topic_authorized_operations: permissions::topic(true),
        });
        self.next.is_none()
    }

    /// Adds an error for a topic that does not exist. Returns false if the page is full.
    fn add_unknown(&mut self, name: &str) -> bool {
        if !self.has_room(name) {
            return false;
        }

        let error = match check_topic_name(name) {
            Ok(()) => ErrorCode::UnknownTopicOrPartition,
            Err(refusal) => refusal.code(),
        };
        self.topics.push(DescribeTopicPartitionsResponseTopic {
            error_code: error.number(),
            name: Some(Str::from(name)),
            is_internal: is_internal(name),
            topic_authorized_operations: permissions::topic(true),
            ..DescribeTopicPartitionsResponseTopic::default()
        });
        true
    }

    /// Whether this page has room for another topic. If not, the next page starts with that topic.
    fn has_room(&mut self, name: &str) -> bool {
        if self.left == 0 {
            self.next = Some(Cursor { topic_name: Str::from(name), partition_index: 0 });
        }
        self.left > 0
    }
}

/// Converts one partition for the response: its leader, and its replicas by their state.
fn describe_partition(
    broker: &Broker,
    image: &Image,
    topic: &TopicImage,
    number: i32,
    partition: &PartitionImage,
) -> DescribeTopicPartitionsResponsePartition {
    let shown = Leadership::of(broker, image, topic, number, partition);
    DescribeTopicPartitionsResponsePartition {
        error_code: shown.error_code,
        partition_index: number,
        leader_id: shown.leader_id,
        leader_epoch: shown.leader_epoch,
        replica_nodes: shown.replicas,
        isr_nodes: shown.in_sync,
        eligible_leader_replicas: Some(
            partition.safety.eligible.iter().map(|node| node.0).collect(),
        ),
        last_known_elr: Some(Vec::new()),
        offline_replicas: shown.offline,
    }
}

/// The response that gives every requested topic the same error.
fn refused(
    request: &DescribeTopicPartitionsRequest,
    error: ErrorCode,
) -> DescribeTopicPartitionsResponse {
    let topics = request.topics.iter().map(|topic| DescribeTopicPartitionsResponseTopic {
        error_code: error.number(),
        name: Some(topic.name.clone()),
        ..DescribeTopicPartitionsResponseTopic::default()
    });
    DescribeTopicPartitionsResponse {
        topics: topics.collect(),
        ..DescribeTopicPartitionsResponse::default()
    }
}
