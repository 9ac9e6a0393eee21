//! DescribeConfigs (32), versions 1 to 4: the settings of topics, groups and brokers, from the
//! broker's registry of settings.
//!
//! A null or empty list of keys means all keys. A broker describes only itself. The empty broker
//! name means the settings that were changed at run time for all brokers.
//!
//! Gaps: loggers and client metrics (KIP-714) have no settings here. A valid request for them gets
//! an empty list.

use std::sync::Arc;

use broker::config::DescribedConfig;
use broker::{Broker, check_topic_name};
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use wire::{ErrorCode, Str};

use super::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// What to show of each setting.
#[derive(Clone, Copy)]
struct DescribeOptions {
    synonyms: bool,
    documentation: bool,
}

/// Describes the configs of each requested resource. Each resource has its own result.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeConfigsRequest,
) -> Reply {
    let options = DescribeOptions {
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };
    let results = request.resources.into_iter().map(|resource| {
        let described = describe_resource(
            &server.broker,
            resource.resource_type,
            &resource.resource_name,
        );
        resource_result(resource, described, options)
    });
    let results = results.collect();
    Reply::Now(context.encode_response(&DescribeConfigsResponse {
        results,
        ..Default::default()
    }))
}

/// All configs of one resource. Fails if the resource is invalid, is an unknown topic, or is
/// another broker. Loggers and client metrics have no configs in Walser, so a valid request for
/// them gets an empty list.
fn describe_resource(
    broker: &Broker,
    resource_type: i8,
    name: &str,
) -> Result<Vec<DescribedConfig>, ApiError> {
    match resource_type {
        TOPIC => {
            check_topic_name(name).map_err(|error| ApiError::from_error(&error))?;
            if broker.image().topic(name).is_none() {
                return Err(ApiError::new(
                    ErrorCode::UnknownTopicOrPartition,
                    String::new(),
                ));
            }
            Ok(broker.settings().describe_topic_config(name))
        }
        BROKER if name.is_empty() => Ok(broker.settings().describe_cluster_default_config()),
        BROKER => match name.parse::<i32>() {
            Ok(id) if id == broker.node_id().0 => Ok(broker.settings().describe_broker_config()),
            Ok(id) => Err(ApiError::invalid_request(format!(
                "Unexpected broker id, expected {} or empty string, but received {id}",
                broker.node_id()
            ))),
            Err(_) => Err(invalid_broker_id_error(name)),
        },
        BROKER_LOGGER if name.is_empty() => {
            Err(ApiError::invalid_request("Broker id must not be empty"))
        }
        BROKER_LOGGER => match name.parse::<i32>() {
            Ok(id) if id == broker.node_id().0 => Ok(Vec::new()),
            Ok(id) => Err(ApiError::invalid_request(format!(
                "Unexpected broker id, expected {} but received {id}",
                broker.node_id()
            ))),
            Err(_) => Err(invalid_broker_id_error(name)),
        },
        CLIENT_METRICS if name.is_empty() => Err(ApiError::invalid_request(
            "Client metrics subscription name must not be empty",
        )),
        GROUP if name.is_empty() => Err(ApiError::invalid_request("Group name must not be empty")),
        GROUP => Ok(broker.settings().describe_group_config(name)),
        CLIENT_METRICS => Ok(Vec::new()),
        other => Err(ApiError::invalid_request(format!(
            "Unknown resource type {other}"
        ))),
    }
}

fn invalid_broker_id_error(name: &str) -> ApiError {
    ApiError::invalid_request(format!("Broker id must be an integer, but it is: {name}"))
}

/// The result for one resource: its error, or the configs that the request names. No keys means all
/// configs.
fn resource_result(
    resource: DescribeConfigsResource,
    described: Result<Vec<DescribedConfig>, ApiError>,
    options: DescribeOptions,
) -> DescribeConfigsResult {
    let (described, outcome) = match described {
        Ok(described) => (described, Ok(())),
        Err(api_error) => (Vec::new(), Err(api_error)),
    };
    let (error_code, error_message) = ApiError::response_fields(outcome);
    let keys = resource.configuration_keys.unwrap_or_default();
    let is_requested =
        |config: &DescribedConfig| keys.is_empty() || keys.iter().any(|key| *key == config.name);
    let configs = described
        .into_iter()
        .filter(is_requested)
        .map(|config| to_response_config(config, options));
    DescribeConfigsResult {
        error_code,
        error_message: error_message.filter(|message| !message.is_empty()),
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        configs: configs.collect(),
    }
}

/// Converts one setting for the response. Leaves out sensitive values.
fn to_response_config(
    config: DescribedConfig,
    options: DescribeOptions,
) -> DescribeConfigsResourceResult {
    let synonyms = if options.synonyms {
        config.synonyms
    } else {
        Vec::new()
    };
    DescribeConfigsResourceResult {
        name: Str::from_static(config.name),
        value: if config.sensitive {
            None
        } else {
            config.value.map(Str::from)
        },
        read_only: config.read_only,
        config_source: config.source.wire_code(),
        is_sensitive: config.sensitive,
        synonyms: synonyms
            .into_iter()
            .map(|synonym| DescribeConfigsSynonym {
                name: Str::from_static(synonym.name),
                value: if config.sensitive {
                    None
                } else {
                    synonym.value.map(Str::from)
                },
                source: synonym.source.wire_code(),
            })
            .collect(),
        config_type: config.value_type.wire_code(),
        documentation: options
            .documentation
            .then(|| Str::from_static(config.documentation)),
    }
}
