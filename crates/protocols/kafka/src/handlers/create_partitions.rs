//! CreatePartitions (37), versions 0 to 3: raises the number of a topic's partitions.
//!
//! A topic that is named twice is rejected once and not changed.
//!
//! Gap: the timeout is ignored, as in [`super::create_topics`].

use std::collections::HashSet;
use std::sync::Arc;

use broker::GrowTopic;
use broker::admin::ExecutionMode;
use wire::Str;
use wire::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Adds partitions to each requested topic, or only validates that. Each topic has its own result.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: CreatePartitionsRequest,
) -> Reply {
    let mut seen = HashSet::new();
    let names = request.topics.iter().map(|topic| &topic.name);
    let duplicates: HashSet<&Str> = names.filter(|name| !seen.insert(*name)).collect();
    let to_grow: Vec<GrowTopic> = request
        .topics
        .iter()
        .filter(|topic| !duplicates.contains(&topic.name))
        .map(to_grow_topic)
        .collect();
    let mut results: Vec<_> = duplicates
        .iter()
        .map(|name| {
            let api_error = ApiError::invalid_request("Duplicate topic name.");
            topic_result(name.deep_copy(), Err(api_error))
        })
        .collect();

    let broker = server.broker.clone();
    let mode = ExecutionMode::from_dry_run_flag(request.validate_only);
    Reply::later(async move {
        let names: Vec<Str> = to_grow.iter().map(|topic| Str::from(&topic.name)).collect();
        let outcomes = context.execute_admin(&broker, to_grow, mode).await;
        for (name, outcome) in names.into_iter().zip(outcomes) {
            results.push(topic_result(
                name,
                outcome.map_err(|error| ApiError::from_error(&error)),
            ));
        }
        context.encode_response(&CreatePartitionsResponse {
            results,
            ..CreatePartitionsResponse::default()
        })
    })
}

fn to_grow_topic(topic: &CreatePartitionsTopic) -> GrowTopic {
    let assignments = topic.assignments.as_ref().map(|assignments| {
        assignments
            .iter()
            .map(|assignment| assignment.broker_ids.clone())
            .collect()
    });
    GrowTopic {
        name: topic.name.to_string(),
        total: topic.count,
        assignments,
    }
}

fn topic_result(name: Str, outcome: Result<(), ApiError>) -> CreatePartitionsTopicResult {
    let (error_code, error_message) = ApiError::response_fields(outcome);
    CreatePartitionsTopicResult {
        name,
        error_code,
        error_message,
    }
}
