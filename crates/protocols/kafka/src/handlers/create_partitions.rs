//! CreatePartitions (37), versions 0 to 3: raises the number of a topic's partitions.
//!
//! A topic that is named twice is refused once and not changed.
//!
//! Gap: the timeout is ignored, as in [`super::create_topics`].

use std::collections::HashSet;
use std::sync::Arc;

use broker::GrowTopic;
use broker::admin::Mode;
use wire::Str;
use wire::messages::create_partitions::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic,
    CreatePartitionsTopicResult,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Adds partitions to each requested topic, or only validates that. Each topic has its own result.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: CreatePartitionsRequest) -> Reply {
    let mut seen = HashSet::new();
    let names = request.topics.iter().map(|topic| &topic.name);
    let duplicates: HashSet<&Str> = names.filter(|name| !seen.insert(*name)).collect();
    let to_grow: Vec<GrowTopic> = request
        .topics
        .iter()
        .filter(|topic| !duplicates.contains(&topic.name))
        .map(to_request)
        .collect();
    let mut results: Vec<_> = duplicates
        .iter()
        .map(|name| {
            let fault = Fault::invalid_request("Duplicate topic name.");
            result(name.detach(), Err(fault))
        })
        .collect();

    let broker = shared.broker.clone();
    let mode = Mode::of_flag(request.validate_only);
    Reply::later(async move {
        let names: Vec<Str> = to_grow.iter().map(|topic| Str::from(&topic.name)).collect();
        let outcomes = call.execute(&broker, to_grow, mode).await;
        for (name, outcome) in names.into_iter().zip(outcomes) {
            results.push(result(name, outcome.map_err(|refusal| Fault::of(&refusal))));
        }
        call.answer(&CreatePartitionsResponse { results, ..CreatePartitionsResponse::default() })
    })
}

fn to_request(topic: &CreatePartitionsTopic) -> GrowTopic {
    let assignments = topic.assignments.as_ref().map(|assignments| {
        assignments.iter().map(|assignment| assignment.broker_ids.clone()).collect()
    });
    GrowTopic { name: topic.name.to_string(), total: topic.count, assignments }
}

fn result(name: Str, outcome: Result<(), Fault>) -> CreatePartitionsTopicResult {
    let (error_code, error_message) = Fault::fields(outcome);
    CreatePartitionsTopicResult { name, error_code, error_message }
}
