//! CreateTopics (19), versions 2 to 7.
//!
//! As in Kafka, -1 partitions or replicas means the broker's default in every version (clients send
//! it from version 4). A name that occurs twice gets one error. Whether a topic exists is checked
//! before anything else, its settings included. From version 5 the response has the topic's
//! settings, also if it was only validated (KIP-525). Version 7 adds its id (KIP-516).
//!
//! Gap: the timeout is ignored, because a creation takes only as long as one write of the metadata.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use broker::admin::ExecutionMode;
use broker::config::BrokerConfig;
use broker::{CreateTopic, CreatedTopic};
use wire::messages::create_topics::{
    CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};
use wire::{ErrorCode, Str};

use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The first version whose response has the partition count, replication factor and settings of a
/// topic.
const DETAILS_SINCE: i16 = 5;

/// The topic in which Kafka stores its metadata. Nobody may create a topic with this name.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// Creates each requested topic, or only validates it. Each topic has its own result.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: CreateTopicsRequest,
) -> Reply {
    let mut seen = HashSet::new();
    let names = request.topics.iter().map(|topic| &topic.name);
    let duplicates: HashSet<&Str> = names.filter(|name| !seen.insert(*name)).collect();
    let mut results = Vec::with_capacity(request.topics.len());
    let mut to_create = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        if duplicates.contains(&topic.name) {
            continue;
        }
        let parsed = match server.broker.replicas().check_new_name(&topic.name) {
            // Nobody may create it, and the controller has no topic of this name.
            _ if topic.name == METADATA_TOPIC => Err(ApiError::invalid_request(format!(
                "Creation of internal topic {METADATA_TOPIC} is prohibited."
            ))),
            Ok(()) => parse_topic(topic),
            Err(error) => Err(ApiError::from_error(&error)),
        };
        match parsed {
            Ok(topic) => to_create.push(topic),
            Err(api_error) => results.push(error_result(topic.name.deep_copy(), api_error)),
        }
    }

    for name in duplicates {
        let api_error = ApiError::invalid_request("Duplicate topic name.");
        results.push(error_result(name.deep_copy(), api_error));
    }

    let broker = server.broker.clone();
    let mode = ExecutionMode::from_dry_run_flag(request.validate_only);
    Reply::later(async move {
        let names_and_configs: Vec<_> = to_create
            .iter()
            .map(|topic| (topic.name.clone(), topic.configs.clone()))
            .collect();
        let outcomes = context.execute_admin(&broker, to_create, mode).await;
        let config = broker.config();
        for ((name, overrides), outcome) in names_and_configs.into_iter().zip(outcomes) {
            results.push(match outcome {
                Ok(created) if context.version >= DETAILS_SINCE => {
                    detailed_result(&created, &overrides, &config)
                }
                Ok(created) => CreatableTopicResult {
                    name: Str::from(created.name),
                    ..CreatableTopicResult::default()
                },
                Err(error) => error_result(Str::from(name), ApiError::from_error(&error)),
            });
        }
        context.encode_response(&CreateTopicsResponse {
            topics: results,
            ..CreateTopicsResponse::default()
        })
    })
}

/// Converts one topic of the request for the controller. Fails if a setting has no value, or if the
/// assignments are invalid.
fn parse_topic(topic: &CreatableTopic) -> Result<CreateTopic, ApiError> {
    let mut configs = BTreeMap::new();
    let mut null_keys = Vec::new();
    for config in &topic.configs {
        match &config.value {
            Some(value) => {
                configs.insert(config.name.to_string(), value.to_string());
            }
            None => null_keys.push(config.name.as_str()),
        }
    }

    if !null_keys.is_empty() {
        let message = format!(
            "Null value not supported for topic configs: {}",
            null_keys.join(",")
        );
        return Err(ApiError::new(ErrorCode::InvalidConfig, message));
    }

    Ok(CreateTopic {
        name: topic.name.to_string(),
        partitions: (topic.num_partitions != -1).then_some(topic.num_partitions),
        replication_factor: (topic.replication_factor != -1).then_some(topic.replication_factor),
        assignments: parse_assignments(topic)?,
        configs,
    })
}

/// The manually assigned replicas of each partition. Fails if the request also gives counts, or
/// names a partition twice.
fn parse_assignments(topic: &CreatableTopic) -> Result<BTreeMap<i32, Vec<i32>>, ApiError> {
    let mut by_partition = BTreeMap::new();
    if topic.assignments.is_empty() {
        return Ok(by_partition);
    }

    let conflict_error = |field: &str| {
        Err(ApiError::invalid_request(format!(
            "A manual partition assignment was specified, but {field} was not set to -1."
        )))
    };
    if topic.replication_factor != -1 {
        return conflict_error("replication factor");
    }
    if topic.num_partitions != -1 {
        return conflict_error("numPartitions");
    }

    for assignment in &topic.assignments {
        let partition_index = assignment.partition_index;
        if by_partition
            .insert(partition_index, assignment.broker_ids.clone())
            .is_some()
        {
            return Err(ApiError::new(
                ErrorCode::InvalidReplicaAssignment,
                format!(
                    "Found multiple manual partition assignments for partition {partition_index}"
                ),
            ));
        }
    }
    Ok(by_partition)
}

/// The result for a created topic from version 5 on, with its partition count, replication factor
/// and effective configs (KIP-525).
fn detailed_result(
    created: &CreatedTopic,
    overrides: &BTreeMap<String, String>,
    config: &BrokerConfig,
) -> CreatableTopicResult {
    let configs =
        config
            .describe_topic(overrides)
            .into_iter()
            .map(|config| CreatableTopicConfigs {
                name: Str::from_static(config.name),
                value: if config.sensitive {
                    None
                } else {
                    config.value.map(Str::from)
                },
                read_only: config.read_only,
                config_source: config.source.wire_code(),
                is_sensitive: config.sensitive,
            });
    CreatableTopicResult {
        name: Str::from(&created.name),
        topic_id: created.id.0,
        num_partitions: created.partitions,
        replication_factor: created.replication_factor,
        configs: Some(configs.collect()),
        ..CreatableTopicResult::default()
    }
}

fn error_result(name: Str, api_error: ApiError) -> CreatableTopicResult {
    let (error_code, error_message) = ApiError::response_fields(Err(api_error));
    CreatableTopicResult {
        name,
        error_code,
        error_message,
        configs: Some(Vec::new()),
        ..CreatableTopicResult::default()
    }
}
