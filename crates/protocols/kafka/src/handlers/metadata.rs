//! Metadata (3), versions 0 to 13: brokers, topics, partitions and their leaders.
//!
//! The whole response comes from one metadata image. A missing topic that may be auto-created is
//! created, and the response waits for it. Kafka instead responds with an error and lets the client
//! ask again, which only costs time. From version 12, topics can be requested by id (KIP-516).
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

use super::brokers;
use super::leadership::Leadership;
use super::permissions::{self, AuthorizedOperations};
use crate::errors::HasErrorCode;
use crate::reply::{EncodedResponse, Reply};
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version that may name a topic by its id.
const TOPIC_IDS_SINCE: i16 = 12;

/// The topics that a client asks about.
enum RequestedTopics {
    All,
    Listed(Vec<TopicIdentifier>),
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
    cluster_operations: AuthorizedOperations,
    topic_operations: AuthorizedOperations,
}

/// Why topics could not be created, by name.
type CreationErrors = HashMap<Str, ErrorCode>;

/// Describes the brokers and the requested topics. Missing topics are created first, if both the
/// client and the broker allow that.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: MetadataRequest,
) -> Reply {
    let options = DescribeOptions {
        cluster_operations: AuthorizedOperations::from_flag(
            request.include_cluster_authorized_operations,
        ),
        topic_operations: AuthorizedOperations::from_flag(
            request.include_topic_authorized_operations,
        ),
    };
    let broker = &server.broker;
    let can_auto_create =
        request.allow_auto_topic_creation && broker.config().auto_create_topics_enable;
    let requested = match parse_requested_topics(context.version, request.topics) {
        Ok(requested) => requested,
        Err(response) => return Reply::Now(context.encode_response(&response)),
    };
    let image = broker.image();
    let to_create = if can_auto_create {
        topics_to_auto_create(&image, &requested)
    } else {
        Vec::new()
    };
    if to_create.is_empty() {
        return Reply::Now(encode_metadata(
            &context,
            server,
            &image,
            &requested,
            options,
            &CreationErrors::new(),
        ));
    }

    let server = server.clone();
    let requested = requested.deep_copy();
    Reply::later(async move {
        let creation_errors = auto_create_topics(&server.broker, to_create).await;
        encode_metadata(
            &context,
            &server,
            &server.broker.image(),
            &requested,
            options,
            &creation_errors,
        )
    })
}

/// Parses the topics of a request, without duplicates. `Err` is the response to a request that uses
/// topic ids before version 12.
fn parse_requested_topics(
    version: i16,
    topics: Option<Vec<MetadataRequestTopic>>,
) -> Result<RequestedTopics, MetadataResponse> {
    let topics = match topics {
        None => return Ok(RequestedTopics::All),
        // Version 0 cannot send null, so there an empty list means all topics.
        Some(topics) if version == 0 && topics.is_empty() => return Ok(RequestedTopics::All),
        Some(topics) => topics,
    };
    let uses_topic_id =
        |topic: &MetadataRequestTopic| topic.name.is_none() || !topic.topic_id.is_nil();
    if version < TOPIC_IDS_SINCE && topics.iter().any(uses_topic_id) {
        return Err(invalid_request_response(topics));
    }

    let mut identifiers = Vec::with_capacity(topics.len());
    for topic in topics {
        identifiers.push(match topic.name {
            Some(name) if topic.topic_id.is_nil() => TopicIdentifier::Name(name),
            _ => TopicIdentifier::Id(topic.topic_id),
        });
    }

    // Remove duplicates, and keep the order of the first occurrences.
    if identifiers.len() > 1 {
        let mut seen = HashSet::with_capacity(identifiers.len());
        let is_first_occurrence: Vec<bool> = identifiers
            .iter()
            .map(|identifier| seen.insert(identifier))
            .collect();
        let mut is_first_occurrence = is_first_occurrence.into_iter();
        identifiers.retain(|_| is_first_occurrence.next().unwrap_or(true));
    }
    Ok(RequestedTopics::Listed(identifiers))
}

/// The response that rejects the request and each of its topics with `InvalidRequest`.
fn invalid_request_response(topics: Vec<MetadataRequestTopic>) -> MetadataResponse {
    let error_code = ErrorCode::InvalidRequest.number();
    let topics = topics.into_iter().map(|topic| MetadataResponseTopic {
        error_code,
        name: Some(topic.name.unwrap_or_default()),
        topic_id: topic.topic_id,
        ..MetadataResponseTopic::default()
    });
    MetadataResponse {
        topics: topics.collect(),
        error_code,
        ..MetadataResponse::default()
    }
}

impl RequestedTopics {
    /// Copies the topic names, so that they do not keep the receive buffer alive.
    fn deep_copy(self) -> RequestedTopics {
        match self {
            RequestedTopics::All => RequestedTopics::All,
            RequestedTopics::Listed(identifiers) => {
                let identifiers = identifiers.into_iter().map(|identifier| match identifier {
                    TopicIdentifier::Name(name) => TopicIdentifier::Name(name.deep_copy()),
                    TopicIdentifier::Id(id) => TopicIdentifier::Id(id),
                });
                RequestedTopics::Listed(identifiers.collect())
            }
        }
    }
}

/// The valid topic names in the request that do not exist yet, up to the limit for one request's
/// auto-creation.
fn topics_to_auto_create(image: &Image, requested: &RequestedTopics) -> Vec<String> {
    let RequestedTopics::Listed(identifiers) = requested else {
        return Vec::new();
    };
    let names = identifiers
        .iter()
        .filter_map(|identifier| match identifier {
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
async fn auto_create_topics(broker: &Broker, names: Vec<String>) -> CreationErrors {
    let mut errors = CreationErrors::new();
    for (name, result) in names
        .iter()
        .zip(broker.replicas().auto_create_all(&names).await)
    {
        record_creation_error(&mut errors, name, result.error_code());
    }
    errors
}

/// Records the error of a failed auto-creation. A topic that already exists is no failure.
fn record_creation_error(errors: &mut CreationErrors, name: &str, error: ErrorCode) {
    match error {
        // Another request has created it first.
        ErrorCode::None | ErrorCode::TopicAlreadyExists => {}
        error => {
            errors.insert(Str::from(name), error);
        }
    }
}

/// Encodes the response from `image`: the brokers, the controller and the requested topics.
fn encode_metadata(
    context: &RequestContext,
    server: &ServerState,
    image: &Image,
    requested: &RequestedTopics,
    options: DescribeOptions,
    creation_errors: &CreationErrors,
) -> EncodedResponse {
    let broker = &server.broker;
    // The other nodes go on without a node whose disk hangs, but that node cannot store the
    // metadata that fences it. So show it as fenced here, and the client asks another node next.
    let corrected = broker
        .local_node()
        .quorum
        .is_cut_off_by_hung_disk()
        .then(|| image.with_fenced(broker.node_id()));
    let image = corrected.as_ref().unwrap_or(image);

    let topics = match requested {
        RequestedTopics::All => image
            .topics()
            .map(|topic| describe_topic(broker, image, topic, options))
            .collect(),
        RequestedTopics::Listed(identifiers) => identifiers
            .iter()
            .map(|identifier| {
                describe_requested_topic(broker, image, identifier, options, creation_errors)
            })
            .collect(),
    };
    let brokers = brokers::advertised(image, &server.listener_name)
        .into_iter()
        .map(|node| MetadataResponseBroker {
            node_id: node.id,
            host: node.host,
            port: node.port,
            rack: node.rack,
        });
    context.encode_response(&MetadataResponse {
        brokers: brokers.collect(),
        cluster_id: Some(Str::from(image.cluster_id())),
        controller_id: brokers::controller_id(image),
        topics,
        cluster_authorized_operations: permissions::cluster(options.cluster_operations),
        ..MetadataResponse::default()
    })
}

/// Describes one requested topic, or gives the reason why it does not exist.
fn describe_requested_topic(
    broker: &Broker,
    image: &Image,
    identifier: &TopicIdentifier,
    options: DescribeOptions,
    creation_errors: &CreationErrors,
) -> MetadataResponseTopic {
    let (existing, error, name, topic_id) = match identifier {
        TopicIdentifier::Name(name) => {
            let error = match check_topic_name(name) {
                Err(invalid_name) => invalid_name.error_code(),
                Ok(()) => {
                    let unknown = ErrorCode::UnknownTopicOrPartition;
                    creation_errors.get(name).copied().unwrap_or(unknown)
                }
            };
            (image.topic(name), error, Some(name.clone()), Uuid::nil())
        }
        TopicIdentifier::Id(id) => (
            image.topic_by_id(TopicId(*id)),
            ErrorCode::UnknownTopicId,
            None,
            *id,
        ),
    };
    match existing {
        Some(topic) => describe_topic(broker, image, topic, options),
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
fn describe_topic(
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
            .map(|(index, partition)| describe_partition(broker, image, topic, index, partition))
            .collect(),
        topic_authorized_operations: permissions::topic(options.topic_operations),
    }
}

/// Describes one partition for the response: its leader, replicas, ISR and offline replicas.
fn describe_partition(
    broker: &Broker,
    image: &Image,
    topic: &TopicImage,
    partition_index: i32,
    partition: &PartitionImage,
) -> MetadataResponsePartition {
    let leadership = Leadership::describe(broker, image, topic, partition_index, partition);
    MetadataResponsePartition {
        error_code: leadership.error_code,
        partition_index,
        leader_id: leadership.leader_id,
        leader_epoch: leadership.leader_epoch,
        replica_nodes: leadership.replicas,
        isr_nodes: leadership.in_sync,
        offline_replicas: leadership.offline,
    }
}
