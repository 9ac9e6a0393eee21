//! DeleteTopics (20), versions 1 to 6.
//!
//! From version 6 each topic is given either by name or by id (KIP-516). A name or id that occurs
//! twice gets one error, and its topic is not deleted. A topic that is given once by name and once
//! by id is deleted once.
//!
//! Gap: the timeout is ignored, because a deletion takes only as long as one write of the metadata.

use std::collections::HashSet;
use std::sync::Arc;

use broker::admin::{DeleteTopic, ExecutionMode};
use broker::{Image, TopicId};
use uuid::Uuid;
use wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use wire::{ErrorCode, Str};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version that names topics in a struct, by name or id.
const TOPIC_IDS_SINCE: i16 = 6;

/// The first version that knows `TopicDeletionDisabled`.
const DELETION_DISABLED_ERROR_SINCE: i16 = 3;

/// How a request names a topic.
#[derive(Clone, PartialEq, Eq, Hash)]
enum TopicIdentifier {
    Name(Str),
    Id(Uuid),
}

/// A topic to delete, and how the client referred to it.
struct TopicToDelete {
    identifier: TopicIdentifier,
    topic: DeleteTopic,
}

/// Deletes each requested topic, or rejects them all if `delete.topic.enable` is off.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DeleteTopicsRequest,
) -> Reply {
    let mut results = Vec::new();
    let identifiers = unique_identifiers(context.version, request, &mut results);
    if !server.broker.config().delete_topic_enable {
        let api_error = deletion_disabled_error(context.version);
        results.extend(
            identifiers
                .into_iter()
                .map(|identifier| error_result(identifier, api_error.clone())),
        );
        let responses = results;
        let response = DeleteTopicsResponse {
            responses,
            ..DeleteTopicsResponse::default()
        };
        return Reply::Now(context.encode_response(&response));
    }

    let to_delete = resolve_topics(&server.broker.image(), identifiers, &mut results);
    let broker = server.broker.clone();
    Reply::later(async move {
        let deletions = to_delete
            .iter()
            .map(|to_delete| to_delete.topic.clone())
            .collect();
        let outcomes = context
            .execute_admin(&broker, deletions, ExecutionMode::Apply)
            .await;
        for (to_delete, outcome) in to_delete.into_iter().zip(outcomes) {
            results.push(match outcome {
                Ok(()) => DeletableTopicResult {
                    name: Some(Str::from(to_delete.topic.name)),
                    topic_id: to_delete.topic.id.0,
                    ..DeletableTopicResult::default()
                },
                Err(error) => {
                    let api_error = match ApiError::from_error(&error) {
                        // Somebody else deleted it meanwhile.
                        ApiError {
                            code: ErrorCode::UnknownTopicId,
                            ..
                        } => unknown_topic_error(&to_delete.identifier),
                        api_error => api_error,
                    };
                    error_result(to_delete.identifier, api_error)
                }
            });
        }

        let responses = results;
        context.encode_response(&DeleteTopicsResponse {
            responses,
            ..DeleteTopicsResponse::default()
        })
    })
}

/// Returns the topic names and ids that occur exactly once in the request. Adds errors to `results`
/// for duplicates, and for entries that have both a name and an id, or neither.
fn unique_identifiers(
    version: i16,
    request: DeleteTopicsRequest,
    results: &mut Vec<DeletableTopicResult>,
) -> Vec<TopicIdentifier> {
    let mut identifiers = Vec::new();
    if version < TOPIC_IDS_SINCE {
        identifiers.extend(
            request
                .topic_names
                .iter()
                .map(|name| TopicIdentifier::Name(name.deep_copy())),
        );
    }

    for topic in request.topics {
        match topic.name {
            None if topic.topic_id.is_nil() => {
                let api_error =
                    ApiError::invalid_request("Neither topic name nor id were specified.");
                results.push(error_result(TopicIdentifier::Id(Uuid::nil()), api_error));
            }
            None => identifiers.push(TopicIdentifier::Id(topic.topic_id)),
            Some(name) if topic.topic_id.is_nil() => {
                identifiers.push(TopicIdentifier::Name(name.deep_copy()));
            }
            Some(name) => {
                let message = "You may not specify both topic name and topic id.";
                let mut result = error_result(
                    TopicIdentifier::Name(name.deep_copy()),
                    ApiError::invalid_request(message),
                );
                result.topic_id = topic.topic_id;
                results.push(result);
            }
        }
    }

    let mut seen = HashSet::new();
    let duplicates: HashSet<TopicIdentifier> = identifiers
        .iter()
        .filter(|identifier| !seen.insert(*identifier))
        .cloned()
        .collect();
    identifiers.retain(|identifier| !duplicates.contains(identifier));
    for identifier in duplicates {
        let message = match identifier {
            TopicIdentifier::Name(_) => "Duplicate topic name.",
            TopicIdentifier::Id(_) => "Duplicate topic id.",
        };
        results.push(error_result(identifier, ApiError::invalid_request(message)));
    }
    identifiers
}

/// Resolves names and ids to existing topics. Adds errors to `results` for unknown topics, and for
/// a second reference to a topic.
fn resolve_topics(
    image: &Image,
    identifiers: Vec<TopicIdentifier>,
    results: &mut Vec<DeletableTopicResult>,
) -> Vec<TopicToDelete> {
    let mut to_delete: Vec<TopicToDelete> = Vec::with_capacity(identifiers.len());
    let mut ids = HashSet::new();
    for identifier in identifiers {
        let topic = match &identifier {
            TopicIdentifier::Name(name) => image.topic(name),
            TopicIdentifier::Id(id) => image.topic_by_id(TopicId(*id)),
        };
        match topic.map(|topic| DeleteTopic {
            name: topic.name.to_string(),
            id: topic.id,
        }) {
            None => {
                let api_error = unknown_topic_error(&identifier);
                results.push(error_result(identifier, api_error));
            }
            Some(topic) if ids.insert(topic.id) => {
                to_delete.push(TopicToDelete { identifier, topic });
            }
            Some(_) => {
                let message = "The provided topic name maps to an ID that was already supplied.";
                results.push(error_result(identifier, ApiError::invalid_request(message)));
            }
        }
    }
    to_delete
}

fn unknown_topic_error(identifier: &TopicIdentifier) -> ApiError {
    match identifier {
        TopicIdentifier::Name(_) => ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        ),
        TopicIdentifier::Id(_) => ApiError::new(
            ErrorCode::UnknownTopicId,
            "This server does not host this topic ID.",
        ),
    }
}

fn deletion_disabled_error(version: i16) -> ApiError {
    if version < DELETION_DISABLED_ERROR_SINCE {
        let message = "This version does not support topic deletion being disabled.";
        return ApiError::invalid_request(message);
    }
    ApiError::new(
        ErrorCode::TopicDeletionDisabled,
        "Topic deletion is disabled.",
    )
}

fn error_result(identifier: TopicIdentifier, api_error: ApiError) -> DeletableTopicResult {
    let (error_code, error_message) = ApiError::response_fields(Err(api_error));
    let (name, topic_id) = match identifier {
        TopicIdentifier::Name(name) => (Some(name), Uuid::nil()),
        TopicIdentifier::Id(id) => (None, id),
    };
    DeletableTopicResult {
        name,
        topic_id,
        error_code,
        error_message,
    }
}
