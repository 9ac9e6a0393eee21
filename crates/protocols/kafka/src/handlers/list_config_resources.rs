//! ListConfigResources (74), versions 0 to 1: lists the resources that DescribeConfigs can describe (KIP-1142).
//!
//! A group is listed if it has settings of its own. Version 0 lists subscriptions to client metrics
//! (KIP-714), which Walser does not have.

use std::sync::Arc;

use wire::ErrorCode;
use wire::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};

use super::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::answer::Reply;
use crate::call::Call;
use crate::shared::Shared;

const TYPES: [i8; 5] = [GROUP, CLIENT_METRICS, BROKER_LOGGER, BROKER, TOPIC];

/// Lists the resources with settings that have one of the requested types, or any type if none is given. Version 0 asks only for client
/// metrics, of which there are none.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: ListConfigResourcesRequest,
) -> Reply {
    let asked = if call.version == 0 { vec![CLIENT_METRICS] } else { request.resource_types };
    let mut response = ListConfigResourcesResponse::default();
    if !asked.iter().all(|asked| TYPES.contains(asked)) {
        response.error_code = ErrorCode::UnsupportedVersion.number();
        return Reply::Now(call.answer(&response));
    }

    let image = shared.broker.image();
    for resource_type in TYPES.into_iter().filter(|known| asked.is_empty() || asked.contains(known))
    {
        let mut add = |name: &str| {
            response
                .config_resources
                .push(ConfigResource { resource_name: name.into(), resource_type });
        };
        match resource_type {
            GROUP => image.configured_groups().for_each(add),
            TOPIC => image.topic_names().for_each(add),
            BROKER | BROKER_LOGGER => {
                image.brokers().for_each(|broker| add(&broker.id.to_string()));
            }
            _ => {}
        }
    }
    Reply::Now(call.answer(&response))
}
