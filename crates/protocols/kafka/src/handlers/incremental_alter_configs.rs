//! IncrementalAlterConfigs (44), versions 0 and 1: changes single settings of a resource (KIP-339).
//!
//! Each resource is changed as a whole or not at all, and has its own result. A broker accepts
//! changes for itself, and under the empty name for all brokers.
//!
//! Gaps: loggers and client metrics (KIP-714) have no settings here and are rejected.

use std::sync::Arc;

use broker::admin::ExecutionMode;
use broker::{AlterConfigRequest, Broker, RequestedChange, RequestedEdit};
use wire::Str;
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterConfigsResourceResponse, AlterableConfig,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};

use super::resources::{
    ConfigAlterations, check_config_keys, duplicate_resource_error, duplicate_resources,
    parse_config_resource,
};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// The operations on a key.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// Edits the configs of each resource, or only validates the edits. A resource that is named twice
/// is rejected.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: IncrementalAlterConfigsRequest,
) -> Reply {
    let resource_keys = request
        .resources
        .iter()
        .map(|r| (r.resource_type, &r.resource_name));
    let duplicates = duplicate_resources(resource_keys);
    let mut alterations = ConfigAlterations::default();
    for resource in &request.resources {
        let key = (resource.resource_type, &resource.resource_name);
        let alter_request = if duplicates.contains(&key) {
            Err(duplicate_resource_error())
        } else {
            to_alter_request(&server.broker, resource)
        };
        alterations.add(
            resource.resource_type,
            &resource.resource_name,
            alter_request,
        );
    }

    let broker = server.broker.clone();
    let mode = ExecutionMode::from_dry_run_flag(request.validate_only);
    Reply::later(async move {
        let outcomes = alterations.apply(&broker, &context, mode).await;
        let responses = outcomes
            .into_iter()
            .map(|(resource_type, resource_name, outcome)| {
                let (error_code, error_message) = ApiError::response_fields(outcome);
                AlterConfigsResourceResponse {
                    error_code,
                    error_message,
                    resource_type,
                    resource_name,
                }
            });
        context.encode_response(&IncrementalAlterConfigsResponse {
            responses: responses.collect(),
            ..IncrementalAlterConfigsResponse::default()
        })
    })
}

/// Converts one resource of the request into edits of its settings.
fn to_alter_request(
    broker: &Broker,
    resource: &AlterConfigsResource,
) -> Result<AlterConfigRequest, ApiError> {
    let has_value =
        |config: &AlterableConfig| config.config_operation == DELETE || config.value.is_some();
    check_config_keys(
        resource
            .configs
            .iter()
            .map(|config| (&config.name, has_value(config))),
    )?;
    let target = parse_config_resource(broker, resource.resource_type, &resource.resource_name)?;
    let mut edits = Vec::with_capacity(resource.configs.len());
    for config in &resource.configs {
        let value = config
            .value
            .as_ref()
            .map(Str::to_string)
            .unwrap_or_default();
        let edit = match config.config_operation {
            SET => RequestedEdit::Set(value),
            DELETE => RequestedEdit::Delete,
            APPEND => RequestedEdit::Append(value),
            SUBTRACT => RequestedEdit::Subtract(value),
            other => {
                return Err(ApiError::invalid_request(format!(
                    "Unknown operation {other}"
                )));
            }
        };
        edits.push((config.name.to_string(), edit));
    }
    Ok(AlterConfigRequest {
        resource: target,
        change: RequestedChange::Incremental(edits),
    })
}
