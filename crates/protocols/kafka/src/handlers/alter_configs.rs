//! AlterConfigs (33), versions 0 to 2: replaces all settings of a resource. Old clients only.
//!
//! Settings that the request does not name go back to their defaults, except those that
//! DescribeConfigs shows as read-only or secret. Everything else works as in
//! [`super::incremental_alter_configs`].

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::admin::Mode;
use broker::{AlterRequest, Broker, RequestedChange};
use wire::messages::alter_configs::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResourceResponse, AlterConfigsResponse,
};

use super::resources::{ConfigAlterations, check_keys, duplicate_fault, duplicates, to_alter};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::Fault;
use crate::shared::Shared;

/// Replaces the settings of each resource, or only validates them. A resource that is named twice is refused.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: AlterConfigsRequest) -> Reply {
    let named = request.resources.iter().map(|r| (r.resource_type, &r.resource_name));
    let duplicates = duplicates(named);
    let mut alterations = ConfigAlterations::default();
    for resource in &request.resources {
        let key = (resource.resource_type, &resource.resource_name);
        let requested = if duplicates.contains(&key) {
            Err(duplicate_fault())
        } else {
            to_request(&shared.broker, resource)
        };
        alterations.add(resource.resource_type, &resource.resource_name, requested);
    }

    let broker = shared.broker.clone();
    let mode = Mode::of_flag(request.validate_only);
    Reply::later(async move {
        let outcomes = alterations.apply(&broker, &call, mode).await;
        let responses = outcomes.into_iter().map(|(resource_type, resource_name, outcome)| {
            let (error_code, error_message) = Fault::fields(outcome);
            AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
        });
        call.answer(&AlterConfigsResponse {
            responses: responses.collect(),
            ..AlterConfigsResponse::default()
        })
    })
}

/// Converts one resource of the request into a change that replaces all its settings.
fn to_request(broker: &Broker, resource: &AlterConfigsResource) -> Result<AlterRequest, Fault> {
    check_keys(resource.configs.iter().map(|config| (&config.name, config.value.is_some())))?;
    let target = to_alter(broker, resource.resource_type, &resource.resource_name)?;
    let mut all = BTreeMap::new();
    for config in &resource.configs {
        let value = config.value.as_deref().unwrap_or_default();
        all.insert(config.name.to_string(), value.to_owned());
    }
    Ok(AlterRequest { resource: target, change: RequestedChange::Replace(all) })
}
