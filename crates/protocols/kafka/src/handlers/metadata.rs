//! Metadata (3), versions 0 to 13: brokers, topics, partitions and their leaders.
//!
//! The whole response comes from one metadata image. A missing topic that may be auto-created is created, and the response waits
//! for it. Kafka instead answers with an error and lets the client ask again, which only costs time. From version 12, topics can
//! be requested by id (KIP-516).
//!
//! Gap: the response reflects failed log directories only for this broker (KIP-858).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use broker::limits::AUTO_CREATE_TOPICS_MAX;
use broker::{Broker, Image, PartitionImage, TopicId, TopicImage, check_topic_name, is_internal};
use uuid::Uuid;
use wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponseBroker,
    MetadataResponsePartition, MetadataResponseTopic,
};
use wire::{ErrorCode, Str};

use super::leadership::Leadership;
use super::{brokers, permissions};
use crate::answer::{Answer, Reply};
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// The first version that may name a topic by its id.
const ASKED_BY_ID_SINCE: i16 = 12;

/// The topics that a client asks about.
enum RequestedTopics {
    All,
    These(Vec<TopicIdentifier>),
}

/// A requested topic, by name or by id.
#[derive(PartialEq, Eq, Hash)]
enum TopicIdentifier {
    Name(Str),
    Id(Uuid),
}

/// Which authorized operations the client asks for.
#[derive(Clone, Copy)]
struct DescribeOptions {
    cluster_operations: bool,
    topic_operations: bool,
}

/// Why topics could not be created, by name.
type NotCreated = HashMap<Str, ErrorCode>;

/// Describes the brokers and the requested topics. Missing topics are created first, if both the client and the broker allow that.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: MetadataRequest) -> Reply {
    let options = DescribeOptions {
        cluster_operations: request.include_cluster_authorized_operations,
        topic_operations: request.include_topic_authorized_operations,
    };
    let broker = &shared.broker;
    let may_create = request.allow_auto_topic_creation && broker.config().auto_create_topics_enable;
    let asked = match asked(call.version, request.topics) {
        Ok(asked) => asked,
        Err(response) => return Reply::Now(call.answer(&response)),
    };
    let image = broker.image();
    let missing = if may_create { missing(&image, &asked) } else { Vec::new() };
    if missing.is_empty() {
        return Reply::Now(answer(&call, shared, &image, &asked, options, &NotCreated::new()));
    }

    let shared = shared.clone();
    let asked = asked.detach();
    Reply::later(async move {
        let not_created = create(&shared.broker, missing).await;
        answer(&call, &shared, &shared.broker.image(), &asked, options, &not_created)
    })
}

/// Parses the topics of a request, without duplicates. `Err` is the response to a request that uses topic ids before version 12.
fn asked(
    version: i16,
    topics: Option<Vec<MetadataRequestTopic>>,
) -> Result<RequestedTopics, MetadataResponse> {
    let topics = match topics {
        None => return Ok(RequestedTopics::All),
        Some(topics) if version == 0 && topics.is_empty() => return Ok(RequestedTopics::All),
        Some(topics) => topics,
    };
    let is_wrong = |topic: &MetadataRequestTopic| topic.name.is_none() || !topic.topic_id.is_nil();
    if version < ASKED_BY_ID_SINCE && topics.iter().any(is_wrong) {
        return Err(contradicts_itself(topics));
    }

    let mut these = Vec::with_capacity(topics.len());
    for topic in topics {
        these.push(match topic.name {
            Some(name) if topic.topic_id.is_nil() => TopicIdentifier::Name(name),
            _ => TopicIdentifier::Id(topic.topic_id),
        });
    }

    if these.len() > 1 {
        let mut seen = HashSet::with_capacity(these.len());
        let firsts: Vec<bool> = these.iter().map(|named| seen.insert(named)).collect();
        let mut firsts = firsts.into_iter();
        these.retain(|_| firsts.next().unwrap_or(true));
    }
    Ok(RequestedTopics::These(these))
}

/// The response that refuses the request and each of its topics with `InvalidRequest`.
fn contradicts_itself(topics: Vec<MetadataRequestTopic>) -> MetadataResponse {
    let error_code = ErrorCode::InvalidRequest.number();
    let topics = topics.into_iter().map(|topic| MetadataResponseTopic {
        error_code,
        name: Some(topic.name.unwrap_or_default()),
        topic_id: topic.topic_id,
        ..MetadataResponseTopic::default()
    });
    MetadataResponse { topics: topics.collect(), error_code, ..MetadataResponse::default() }
}

impl RequestedTopics {
    /// Copies the topic names, so that they do not keep the receive buffer alive.
    fn detach(self) -> RequestedTopics {
        match self {
            RequestedTopics::All => RequestedTopics::All,
            RequestedTopics::These(these) => {
                let these = these.into_iter().map(|named| match named {
                    TopicIdentifier::Name(name) => TopicIdentifier::Name(name.detach()),
                    TopicIdentifier::Id(id) => TopicIdentifier::Id(id),
                });
                RequestedTopics::These(these.collect())
            }
        }
    }
}

/// The valid topic names in the request that do not exist yet, up to the limit for one request's auto-creation.
fn missing(image: &Image, asked: &RequestedTopics) -> Vec<String> {
    let RequestedTopics::These(these) = asked else { return Vec::new() };
    let names = these.iter().filter_map(|named| match named {
        TopicIdentifier::Name(name) => Some(name),
        TopicIdentifier::Id(_) => None,
    });
    names
        .filter(|name| image.topic(name).is_none() && check_topic_name(name).is_ok())
        .take(AUTO_CREATE_TOPICS_MAX)
        .map(|name| name.to_string())
        .collect()
}

/// Auto-creates topics. Returns the errors of those that could not be created.
async fn create(broker: &Broker, names: Vec<String>) -> NotCreated {
    let mut not_created = NotCreated::new();
    for (name, created) in names.iter().zip(broker.replicas().auto_create_all(&names).await) {
        note(&mut not_created, name, created.code());
    }
    not_created
}

/// Records the error of a failed auto-creation. A topic that already exists is no failure.
fn note(not_created: &mut NotCreated, name: &str, error: ErrorCode) {
    match error {
        // Another request has created it first.
        ErrorCode::None | ErrorCode::TopicAlreadyExists => {}
        error => {
            not_created.insert(Str::from(name), error);
        }
    }
}

/// Encodes the response from `image`: the brokers, the controller and the requested topics.
fn answer(
    call: &Call,
    shared: &Shared,
    image: &Image,
    asked: &RequestedTopics,
    options: DescribeOptions,
    not_created: &NotCreated,
) -> Answer {
    let broker = &shared.broker;
    // A node with a hung disk cannot store that it is fenced, so fence it in this response. The client then asks another node
    // next.
    let corrected =
        broker.member().quorum.is_cut_off_by_hung_disk().then(|| image.with_fenced(broker.node()));
    let image = corrected.as_ref().unwrap_or(image);

    let topics = match asked {
        RequestedTopics::All => {
            image.topics().map(|topic| describe(broker, image, topic, options)).collect()
        }
        RequestedTopics::These(these) => {
            these.iter().map(|named| look_up(broker, image, named, options, not_created)).collect()
        }
    };
    let brokers = brokers::to_connect_to(image, &shared.listener).into_iter().map(|node| {
        MetadataResponseBroker {
            node_id: node.id,
            host: node.host,
            port: node.port,
            rack: node.rack,
        }
    });
    call.answer(&MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(Str::from(image.cluster_id())),
        controller_id: brokers::controller(image),
        topics,
        cluster_authorized_operations: permissions::cluster(options.cluster_operations),
        ..MetadataResponse::default()
    })
}

/// Describes one requested topic, or gives the reason why it does not exist.
fn look_up(
    broker: &Broker,
    image: &Image,
    named: &TopicIdentifier,
    options: DescribeOptions,
    not_created: &NotCreated,
) -> MetadataResponseTopic {
    let (found, error, name, topic_id) = match named {
        TopicIdentifier::Name(name) => {
            let error = match check_topic_name(name) {
                Err(refusal) => refusal.code(),
                Ok(()) => {
                    let unknown = ErrorCode::UnknownTopicOrPartition;
                    not_created.get(name).copied().unwrap_or(unknown)
                }
            };
            (image.topic(name), error, Some(name.clone()), Uuid::nil())
        }
        TopicIdentifier::Id(id) => {
            (image.topic_by_id(TopicId(*id)), ErrorCode::UnknownTopicId, None, *id)
        }
    };
    match found {
        Some(topic) => describe(broker, image, topic, options),
        None => MetadataResponseTopic {
            error_code: error.number(),
            is_internal: name.as_deref().is_some_and(is_internal),
            name,
            topic_id,
            partitions: Vec::new(),
            topic_authorized_operations: permissions::topic(options.topic_operations),
        },
    }
}

/// Converts an existing topic, with all its partitions, for the response.
fn describe(
    broker: &Broker,
    image: &Image,
    topic: &TopicImage,
    options: DescribeOptions,
) -> MetadataResponseTopic {
    let partitions = (0..).zip(&topic.partitions);
    MetadataResponseTopic {
        error_code: ErrorCode::None.number(),
        name: Some(Str::from(&*topic.name)),
        topic_id: topic.id.0,
        is_internal: topic.internal,
        partitions: partitions
            .map(|(number, partition)| describe_partition(broker, image, topic, number, partition))
            .collect(),
        topic_authorized_operations: permissions::topic(options.topic_operations),
    }
}

/// Converts one partition for the response: its leader, and its replicas by their state.
fn describe_partition(
    broker: &Broker,
    image: &Image,
    topic: &TopicImage,
    number: i32,
    partition: &PartitionImage,
) -> MetadataResponsePartition {
    let shown = Leadership::of(broker, image, topic, number, partition);
    MetadataResponsePartition {
        error_code: shown.error_code,
        partition_index: number,
        leader_id: shown.leader_id,
        leader_epoch: shown.leader_epoch,
        replica_nodes: shown.replicas,
        isr_nodes: shown.in_sync,
        offline_replicas: shown.offline,
    }
}
