//! AlterConfigs (33), versions 0 to 2: replaces all settings of a resource. Old clients only.
//!
//! Settings that the request does not name go back to their defaults, except those that
//! DescribeConfigs shows as read-only or secret. Everything else works as in
//! [`super::incremental_alter_configs`].

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::admin::ExecutionMode;
use broker::{AlterConfigRequest, Broker, RequestedChange};
use wire::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
};

use super::resources::{
    ConfigAlterations, check_config_keys, duplicate_resource_error, duplicate_resources,
    parse_config_resource,
};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Replaces all configs of each resource, or only validates them. A resource that is named twice is
/// rejected.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AlterConfigsRequest,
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
        context.encode_response(&AlterConfigsResponse {
            responses: responses.collect(),
            ..AlterConfigsResponse::default()
        })
    })
}

/// Converts one resource of the request into a change that replaces all its settings.
fn to_alter_request(
    broker: &Broker,
    resource: &AlterConfigsResource,
) -> Result<AlterConfigRequest, ApiError> {
    check_config_keys(
        resource
            .configs
            .iter()
            .map(|config| (&config.name, config.value.is_some())),
    )?;
    let target = parse_config_resource(broker, resource.resource_type, &resource.resource_name)?;
    let mut configs = BTreeMap::new();
    for config in &resource.configs {
        let value = config.value.as_deref().unwrap_or_default();
        configs.insert(config.name.to_string(), value.to_owned());
    }
    Ok(AlterConfigRequest {
        resource: target,
        change: RequestedChange::Replace(configs),
    })
}
