//! ElectLeaders (43), versions 0 to 2: gives partitions their preferred leader, or any live one (KIP-183,
//! KIP-460).

use std::sync::Arc;

use broker::admin::{ElectLeaders, Election, Mode};
use broker::{Image, Refusal, TopicId};
use wire::messages::elect_leaders::{
    ElectLeadersRequest, ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
    TopicPartitions,
};
use wire::{ErrorCode, Str};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::{HasErrorCode, text};
use crate::shared::Shared;

/// Election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// The first version with an error for the whole response.
const ERROR_SINCE: i16 = 1;

/// Holds a preferred or an unclean election for the requested partitions, or for all if the list is null.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: ElectLeadersRequest) -> Reply {
    let election = match request.election_type {
        PREFERRED => Election::Preferred,
        UNCLEAN => Election::Unclean,
        _ => return Reply::Now(call.answer(&failed(&call, ErrorCode::InvalidRequest))),
    };

    let broker = shared.broker.clone();
    let image = broker.image();
    let mut results = Vec::new();
    let partitions =
        request.topic_partitions.map(|topics| existing_partitions(&image, topics, &mut results));
    if partitions.as_ref().is_some_and(Vec::is_empty) {
        return Reply::Now(call.answer(&response(results)));
    }

    Reply::later(async move {
        match call.execute_one(&broker, ElectLeaders { partitions, election }, Mode::Apply).await {
            Ok(elected) => {
                for (topic, partition, outcome) in elected {
                    let name = image.topic_by_id(topic).map(|topic| Str::from(&*topic.name));
                    add(&mut results, name.unwrap_or_default(), partition, outcome);
                }
                call.answer(&response(results))
            }
            Err(error) => {
                tracing::warn!(%error, "leaders cannot be elected");
                call.answer(&failed(&call, error.code()))
            }
        }
    })
}

/// The partitions that exist. Adds a result for each of the others.
fn existing_partitions(
    image: &Image,
    topics: Vec<TopicPartitions>,
    results: &mut Vec<ReplicaElectionResult>,
) -> Vec<(TopicId, i32)> {
    let mut existing = Vec::new();
    for asked in topics {
        let topic = image.topic(&asked.topic);
        for number in asked.partitions {
            match topic.filter(|topic| topic.partition(number).is_some()) {
                Some(topic) => existing.push((topic.id, number)),
                None => {
                    let refusal = Refusal::UnknownTopic { name: asked.topic.to_string() };
                    add(results, asked.topic.detach(), number, Err(refusal));
                }
            }
        }
    }
    existing
}

/// Adds the outcome for one partition to the result of its topic.
fn add(
    results: &mut Vec<ReplicaElectionResult>,
    topic: Str,
    partition_id: i32,
    outcome: Result<(), Refusal>,
) {
    let result = PartitionResult {
        partition_id,
        error_code: outcome.code().number(),
        error_message: outcome.as_ref().err().and_then(text),
    };
    match results.iter_mut().find(|entry| entry.topic == topic) {
        Some(entry) => entry.partition_result.push(result),
        None => results.push(ReplicaElectionResult { topic, partition_result: vec![result] }),
    }
}

fn response(replica_election_results: Vec<ReplicaElectionResult>) -> ElectLeadersResponse {
    ElectLeadersResponse { replica_election_results, ..ElectLeadersResponse::default() }
}

fn failed(call: &Call, error: ErrorCode) -> ElectLeadersResponse {
    let error_code = if call.version >= ERROR_SINCE { error.number() } else { 0 };
    ElectLeadersResponse { error_code, ..ElectLeadersResponse::default() }
}
