//! DeleteTopics (20), versions 1 to 6.
//!
//! From version 6 each topic is given either by name or by id (KIP-516). A name or id that occurs twice gets one error, and its
//! topic is not deleted. A topic that is given once by name and once by id is deleted once.
//!
//! Gap: the timeout is ignored, because a deletion takes only as long as one write of the metadata.

use std::collections::HashSet;
use std::sync::Arc;

use broker::admin::{DeleteTopic, Mode};
use broker::{Image, TopicId};
use uuid::Uuid;
use wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse,
};
use wire::{ErrorCode, Str};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// First version that names topics in a struct, by name or id.
const STATES_SINCE: i16 = 6;

/// The first version that knows `TopicDeletionDisabled`.
const DISABLED_SINCE: i16 = 3;

/// How a request names a topic.
#[derive(Clone, PartialEq, Eq, Hash)]
enum TopicIdentifier {
    Name(Str),
    Id(Uuid),
}

/// A topic to delete, and how the client referred to it.
struct TopicToDelete {
    named: TopicIdentifier,
    topic: DeleteTopic,
}

/// Deletes each requested topic, or refuses them all if the broker's settings forbid deletion.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: DeleteTopicsRequest) -> Reply {
    let mut results = Vec::new();
    let named = named(call.version, request, &mut results);
    if !shared.broker.config().delete_topic_enable {
        let fault = deletion_disabled(call.version);
        results.extend(named.into_iter().map(|named| refused(named, fault.clone())));
        let responses = results;
        let response = DeleteTopicsResponse { responses, ..DeleteTopicsResponse::default() };
        return Reply::Now(call.answer(&response));
    }

    let to_delete = look_up(&shared.broker.image(), named, &mut results);
    let broker = shared.broker.clone();
    Reply::later(async move {
        let deletions = to_delete.iter().map(|to_delete| to_delete.topic.clone()).collect();
        let outcomes = call.execute(&broker, deletions, Mode::Apply).await;
        for (to_delete, outcome) in to_delete.into_iter().zip(outcomes) {
            results.push(match outcome {
                Ok(()) => DeletableTopicResult {
                    name: Some(Str::from(to_delete.topic.name)),
                    topic_id: to_delete.topic.id.0,
                    ..DeletableTopicResult::default()
                },
                Err(refusal) => {
                    let fault = match Fault::of(&refusal) {
                        // Somebody else deleted it meanwhile.
                        Fault { code: ErrorCode::UnknownTopicId, .. } => unknown(&to_delete.named),
                        fault => fault,
                    };
                    refused(to_delete.named, fault)
                }
            });
        }

        let responses = results;
        call.answer(&DeleteTopicsResponse { responses, ..DeleteTopicsResponse::default() })
    })
}

/// Returns the topic names and ids that occur exactly once in the request. Adds errors to `results` for duplicates, and for
/// entries that have both a name and an id, or neither.
fn named(
    version: i16,
    request: DeleteTopicsRequest,
    results: &mut Vec<DeletableTopicResult>,
) -> Vec<TopicIdentifier> {
    let mut all = Vec::new();
    if version < STATES_SINCE {
        all.extend(request.topic_names.iter().map(|name| TopicIdentifier::Name(name.detach())));
    }

    for topic in request.topics {
        match topic.name {
            None if topic.topic_id.is_nil() => {
                let fault = Fault::invalid_request("Neither topic name nor id were specified.");
                results.push(refused(TopicIdentifier::Id(Uuid::nil()), fault));
            }
            None => all.push(TopicIdentifier::Id(topic.topic_id)),
            Some(name) if topic.topic_id.is_nil() => all.push(TopicIdentifier::Name(name.detach())),
            Some(name) => {
                let message = "You may not specify both topic name and topic id.";
                let mut both =
                    refused(TopicIdentifier::Name(name.detach()), Fault::invalid_request(message));
                both.topic_id = topic.topic_id;
                results.push(both);
            }
        }
    }

    let mut seen = HashSet::new();
    let duplicates: HashSet<TopicIdentifier> =
        all.iter().filter(|named| !seen.insert(*named)).cloned().collect();
    all.retain(|named| !duplicates.contains(named));
    for named in duplicates {
        let message = match named {
            TopicIdentifier::Name(_) => "Duplicate topic name.",
            TopicIdentifier::Id(_) => "Duplicate topic id.",
        };
        results.push(refused(named, Fault::invalid_request(message)));
    }
    all
}

/// Resolves names and ids to existing topics. Adds errors to `results` for unknown topics, and for a second reference to a topic.
fn look_up(
    image: &Image,
    named: Vec<TopicIdentifier>,
    results: &mut Vec<DeletableTopicResult>,
) -> Vec<TopicToDelete> {
    let mut to_delete: Vec<TopicToDelete> = Vec::with_capacity(named.len());
    let mut ids = HashSet::new();
    for named in named {
        let topic = match &named {
            TopicIdentifier::Name(name) => image.topic(name),
            TopicIdentifier::Id(id) => image.topic_by_id(TopicId(*id)),
        };
        match topic.map(|topic| DeleteTopic { name: topic.name.to_string(), id: topic.id }) {
            None => {
                let fault = unknown(&named);
                results.push(refused(named, fault));
            }
            Some(topic) if ids.insert(topic.id) => to_delete.push(TopicToDelete { named, topic }),
            Some(_) => {
                let message = "The provided topic name maps to an ID that was already supplied.";
                results.push(refused(named, Fault::invalid_request(message)));
            }
        }
    }
    to_delete
}

fn unknown(named: &TopicIdentifier) -> Fault {
    match named {
        TopicIdentifier::Name(_) => Fault::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        ),
        TopicIdentifier::Id(_) => {
            Fault::new(ErrorCode::UnknownTopicId, "This server does not host this topic ID.")
        }
    }
}

fn deletion_disabled(version: i16) -> Fault {
    if version < DISABLED_SINCE {
        let message = "This version does not support topic deletion being disabled.";
        return Fault::invalid_request(message);
    }
    Fault::new(ErrorCode::TopicDeletionDisabled, "Topic deletion is disabled.")
}

fn refused(named: TopicIdentifier, fault: Fault) -> DeletableTopicResult {
    let (error_code, error_message) = Fault::fields(Err(fault));
    let (name, topic_id) = match named {
        TopicIdentifier::Name(name) => (Some(name), Uuid::nil()),
        TopicIdentifier::Id(id) => (None, id),
    };
    DeletableTopicResult { name, topic_id, error_code, error_message }
}
