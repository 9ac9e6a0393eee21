//! ListConfigResources (74), versions 0 to 1: lists the resources that DescribeConfigs can describe
//! (KIP-1142).
//!
//! A group is listed if it has settings of its own. Version 0 lists subscriptions to client metrics
//! (KIP-714), which Walser does not have.

use std::sync::Arc;

use wire::ErrorCode;
use wire::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};

use super::resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

const RESOURCE_TYPES: [i8; 5] = [GROUP, CLIENT_METRICS, BROKER_LOGGER, BROKER, TOPIC];

/// Lists the resources with settings that have one of the requested types, or any type if none is
/// given. Version 0 asks only for client metrics, of which there are none.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ListConfigResourcesRequest,
) -> Reply {
    let requested_types = if context.version == 0 {
        vec![CLIENT_METRICS]
    } else {
        request.resource_types
    };
    let mut response = ListConfigResourcesResponse::default();
    if !requested_types
        .iter()
        .all(|resource_type| RESOURCE_TYPES.contains(resource_type))
    {
        response.error_code = ErrorCode::UnsupportedVersion.number();
        return Reply::Now(context.encode_response(&response));
    }

    let image = server.broker.image();
    for resource_type in RESOURCE_TYPES
        .into_iter()
        .filter(|candidate| requested_types.is_empty() || requested_types.contains(candidate))
    {
        let mut add = |name: &str| {
            response.config_resources.push(ConfigResource {
                resource_name: name.into(),
                resource_type,
            });
        };
        match resource_type {
            GROUP => image.configured_groups().for_each(add),
            TOPIC => image.topic_names().for_each(add),
            BROKER | BROKER_LOGGER => {
                image
                    .brokers()
                    .for_each(|broker| add(&broker.id.to_string()));
            }
            _ => {}
        }
    }
    Reply::Now(context.encode_response(&response))
}
