//! Resource types of the configuration APIs, and their errors.
//!
//! The messages are Kafka's, as tools show them and people search for them.

use std::collections::HashSet;
use std::sync::Arc;

use broker::admin::{AdminError, ExecutionMode};
use broker::{
    AlterConfigError, AlterConfigRequest, Broker, ConfigResource, ControllerError, NodeId,
};
use wire::{ErrorCode, Str};

use crate::errors::ApiError;
use crate::request_context::RequestContext;

/// A topic.
pub(crate) const TOPIC: i8 = 2;
/// A broker, or all brokers if the name is empty.
pub(super) const BROKER: i8 = 4;
/// The loggers of a broker.
pub(super) const BROKER_LOGGER: i8 = 8;
/// A subscription to client metrics.
pub(super) const CLIENT_METRICS: i8 = 16;
/// A group.
pub(crate) const GROUP: i8 = 32;

/// Parses the resource whose configs a request changes. Fails for a resource that cannot be altered
/// through this broker, with Kafka's message.
pub(super) fn parse_config_resource(
    broker: &Broker,
    resource_type: i8,
    name: &str,
) -> Result<ConfigResource, ApiError> {
    match resource_type {
        TOPIC if name.is_empty() => Err(ApiError::invalid_request(
            "Default topic resources are not allowed.",
        )),
        TOPIC => Ok(ConfigResource::Topic(name.to_owned())),
        BROKER if name.is_empty() => Ok(ConfigResource::ClusterDefault),
        BROKER => match name.parse() {
            Ok(id) if id == broker.node_id().0 => Ok(ConfigResource::Broker(NodeId(id))),
            Ok(id) => Err(ApiError::invalid_request(format!(
                "Unexpected broker id, expected {}, but received {id}",
                broker.node_id()
            ))),
            Err(_) => Err(ApiError::invalid_request(format!(
                "Node id must be an integer, but it is: {name}"
            ))),
        },
        BROKER_LOGGER => Err(ApiError::invalid_request(
            "Log levels are not changed over the protocol; start the broker with RUST_LOG set.",
        )),
        GROUP if name.is_empty() => Err(ApiError::invalid_request(
            "Default group resources are not allowed.",
        )),
        GROUP => Ok(ConfigResource::Group(name.to_owned())),
        CLIENT_METRICS => Ok(ConfigResource::ClientMetrics(name.to_owned())),
        other => Err(ApiError::invalid_request(format!(
            "Unknown resource type {other}"
        ))),
    }
}

/// Resources that a request names more than once. All of their changes are rejected.
pub(super) fn duplicate_resources<'a>(
    resources: impl Iterator<Item = (i8, &'a Str)>,
) -> HashSet<(i8, &'a Str)> {
    let mut seen = HashSet::new();
    resources
        .filter(|resource| !seen.insert(*resource))
        .collect()
}

/// The error for a resource that a request names more than once.
pub(super) fn duplicate_resource_error() -> ApiError {
    ApiError::invalid_request("Each resource must appear at most once.")
}

/// Rejects changes that name a config key twice, or set one to null. Each item is a key and whether
/// it has a value.
pub(super) fn check_config_keys<'a>(
    keys: impl Iterator<Item = (&'a Str, bool)>,
) -> Result<(), ApiError> {
    let mut seen = HashSet::new();
    let mut null_keys: Vec<&str> = Vec::new();
    for (key, has_value) in keys {
        if !seen.insert(key) {
            return Err(ApiError::invalid_request(
                "Error due to duplicate config keys",
            ));
        }
        if !has_value {
            null_keys.push(key);
        }
    }

    if null_keys.is_empty() {
        return Ok(());
    }
    Err(ApiError::invalid_request(format!(
        "Null value not supported for : {}",
        null_keys.join(",")
    )))
}

/// The config changes of one request, with an outcome for each resource in the order of the
/// request.
#[derive(Default)]
pub(super) struct ConfigAlterations {
    outcomes: Vec<(i8, Str, Result<(), ApiError>)>,
    requests: Vec<AlterConfigRequest>,
    /// The index in `outcomes` for each of `requests`.
    outcome_indexes: Vec<usize>,
}

impl ConfigAlterations {
    /// Adds the config changes of a resource, or the error that its validation gave. Valid changes
    /// count as successful until `apply` says otherwise.
    pub(super) fn add(
        &mut self,
        resource_type: i8,
        name: &Str,
        request: Result<AlterConfigRequest, ApiError>,
    ) {
        let outcome = match request {
            Ok(request) => {
                self.outcome_indexes.push(self.outcomes.len());
                self.requests.push(request);
                Ok(())
            }
            Err(api_error) => Err(api_error),
        };
        self.outcomes
            .push((resource_type, name.deep_copy(), outcome));
    }

    /// Executes the valid config changes. Returns the type, the name and the outcome of each
    /// resource, in the order of the request.
    pub(super) async fn apply(
        mut self,
        broker: &Arc<Broker>,
        context: &RequestContext,
        mode: ExecutionMode,
    ) -> Vec<(i8, Str, Result<(), ApiError>)> {
        let results = context.execute_admin(broker, self.requests, mode).await;
        for (index, result) in self.outcome_indexes.into_iter().zip(results) {
            if let (Some((resource_type, name, outcome)), Err(error)) =
                (self.outcomes.get_mut(index), result)
            {
                *outcome = Err(to_kafka_error(*resource_type, name, &error));
            }
        }
        self.outcomes
    }
}

/// Converts a rejected config change into the error code and message that Kafka has for it.
fn to_kafka_error(resource_type: i8, name: &str, error: &AdminError<AlterConfigError>) -> ApiError {
    let mut api_error = ApiError::from_error(error);
    match error {
        AdminError::Rejected(AlterConfigError::Rejected(ControllerError::UnknownTopic {
            ..
        })) => {
            api_error.message = format!("The topic '{name}' does not exist.");
        }
        // For settings of brokers Kafka returns InvalidRequest.
        AdminError::Rejected(AlterConfigError::Config(_)) if resource_type == BROKER => {
            api_error.code = ErrorCode::InvalidRequest;
        }
        _ => {}
    }
    api_error
}
