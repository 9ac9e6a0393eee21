//! DescribeConfigs (32), versions 1 to 4: the settings of topics, groups and brokers, from the broker's registry of settings.
//!
//! A null or empty list of keys means all keys. A broker describes only itself. The empty broker name means the settings that
//! were changed at run time for all brokers.
//!
//! Gaps: loggers and client metrics (KIP-714) have no settings here. A valid request for them gets an empty list.

use std::sync::Arc;

use broker::config::DescribedConfig;
use broker::{Broker, check_topic_name};
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use wire::{ErrorCode, Str};

use super::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// What to show of each setting.
#[derive(Clone, Copy)]
struct DescribeOptions {
    synonyms: bool,
    documentation: bool,
}

pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: DescribeConfigsRequest) -> Reply {
    let options = DescribeOptions {
        synonyms: request.include_synonyms,
        documentation: request.include_documentation,
    };
    let results = request.resources.into_iter().map(|resource| {
        let described = describe(&shared.broker, resource.resource_type, &resource.resource_name);
        answer(resource, described, options)
    });
    let results = results.collect();
    Reply::Now(call.answer(&DescribeConfigsResponse { results, ..Default::default() }))
}

/// All settings of one resource. Fails if the resource is invalid, is an unknown topic, or is another broker.
fn describe(broker: &Broker, resource_type: i8, name: &str) -> Result<Vec<DescribedConfig>, Fault> {
    match resource_type {
        TOPIC => {
            check_topic_name(name).map_err(|refusal| Fault::of(&refusal))?;
            if broker.image().topic(name).is_none() {
                return Err(Fault::new(ErrorCode::UnknownTopicOrPartition, String::new()));
            }
            Ok(broker.settings().describe_topic_config(name))
        }
        BROKER if name.is_empty() => Ok(broker.settings().describe_every_broker_config()),
        BROKER => match name.parse::<i32>() {
            Ok(id) if id == broker.node().0 => Ok(broker.settings().describe_broker_config()),
            Ok(id) => Err(Fault::invalid_request(format!(
                "Unexpected broker id, expected {} or empty string, but received {id}",
                broker.node()
            ))),
            Err(_) => Err(not_a_broker(name)),
        },
        BROKER_LOGGER if name.is_empty() => {
            Err(Fault::invalid_request("Broker id must not be empty"))
        }
        BROKER_LOGGER => match name.parse::<i32>() {
            Ok(id) if id == broker.node().0 => Ok(Vec::new()),
            Ok(id) => Err(Fault::invalid_request(format!(
                "Unexpected broker id, expected {} but received {id}",
                broker.node()
            ))),
            Err(_) => Err(not_a_broker(name)),
        },
        CLIENT_METRICS if name.is_empty() => {
            Err(Fault::invalid_request("Client metrics subscription name must not be empty"))
        }
        GROUP if name.is_empty() => Err(Fault::invalid_request("Group name must not be empty")),
        GROUP => Ok(broker.settings().describe_group_config(name)),
        CLIENT_METRICS => Ok(Vec::new()),
        other => Err(Fault::invalid_request(format!("Unknown resource type {other}"))),
    }
}

fn not_a_broker(name: &str) -> Fault {
    Fault::invalid_request(format!("Broker id must be an integer, but it is: {name}"))
}

/// The result for one resource: its error, or those of its settings that the request names.
fn answer(
    asked: DescribeConfigsResource,
    described: Result<Vec<DescribedConfig>, Fault>,
    options: DescribeOptions,
) -> DescribeConfigsResult {
    let (described, outcome) = match described {
        Ok(described) => (described, Ok(())),
        Err(fault) => (Vec::new(), Err(fault)),
    };
    let (error_code, error_message) = Fault::fields(outcome);
    let keys = asked.configuration_keys.unwrap_or_default();
    let is_asked =
        |config: &DescribedConfig| keys.is_empty() || keys.iter().any(|key| *key == config.name);
    let configs = described.into_iter().filter(is_asked).map(|config| show(config, options));
    DescribeConfigsResult {
        error_code,
        error_message: error_message.filter(|message| !message.is_empty()),
        resource_type: asked.resource_type,
        resource_name: asked.resource_name,
        configs: configs.collect(),
    }
}

/// Converts one setting for the response. Leaves out sensitive values.
fn show(config: DescribedConfig, options: DescribeOptions) -> DescribeConfigsResourceResult {
    let synonyms = if options.synonyms { config.synonyms } else { Vec::new() };
    DescribeConfigsResourceResult {
        name: Str::from_static(config.name),
        value: if config.sensitive { None } else { config.value.map(Str::from) },
        read_only: config.read_only,
        config_source: config.source.kafka_number(),
        is_sensitive: config.sensitive,
        synonyms: synonyms
            .into_iter()
            .map(|synonym| DescribeConfigsSynonym {
                name: Str::from_static(synonym.name),
                value: if config.sensitive { None } else { synonym.value.map(Str::from) },
                source: synonym.source.kafka_number(),
            })
            .collect(),
        config_type: config.value_type.kafka_number(),
        documentation: options.documentation.then(|| Str::from_static(config.documentation)),
    }
}
