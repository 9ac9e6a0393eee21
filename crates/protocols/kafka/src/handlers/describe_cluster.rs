//! DescribeCluster (60), versions 0 to 2: the cluster's id, its controller and its brokers
//! (KIP-700).
//!
//! Requests for controllers (endpoint type 2, KIP-919) get MismatchedEndpointType, as from Kafka's
//! brokers. From version 2 the response includes fenced brokers on request (KIP-1073).
//!
//! The handler reports all authorized operations (KIP-430), and [`crate::table`] removes those that
//! the client may not perform.

use std::sync::Arc;

use wire::messages::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use wire::{ErrorCode, Str};

use super::brokers;
use super::permissions::{self, AuthorizedOperations};
use crate::errors::ApiError;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Endpoint types.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Responds with the cluster's id, its controller, and its brokers with their endpoints for the
/// client's listener.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeClusterRequest,
) -> Reply {
    if let Err(api_error) = check_endpoint_type(request.endpoint_type) {
        let (error_code, error_message) = ApiError::response_fields(Err(api_error));
        return Reply::Now(context.encode_response(&DescribeClusterResponse {
            error_code,
            error_message,
            ..DescribeClusterResponse::default()
        }));
    }

    let image = server.broker.image();
    let endpoints = if request.include_fenced_brokers {
        brokers::registered(&image, &server.listener_name)
    } else {
        brokers::alive(&image, &server.listener_name)
    };
    let endpoints = endpoints.into_iter().map(|node| DescribeClusterBroker {
        broker_id: node.id,
        host: node.host,
        port: node.port,
        rack: node.rack,
        is_fenced: node.fenced,
    });

    let operations = AuthorizedOperations::from_flag(request.include_cluster_authorized_operations);
    Reply::Now(context.encode_response(&DescribeClusterResponse {
        cluster_id: Str::from(image.cluster_id()),
        controller_id: brokers::controller_id(&image),
        brokers: endpoints.collect(),
        cluster_authorized_operations: permissions::cluster(operations),
        ..DescribeClusterResponse::default()
    }))
}

/// Rejects every endpoint type other than that of brokers (KIP-919), with Kafka's messages.
fn check_endpoint_type(endpoint_type: i8) -> Result<(), ApiError> {
    match endpoint_type {
        BROKERS => Ok(()),
        CONTROLLERS => Err(ApiError::new(
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type \
             CONTROLLER",
        )),
        other => Err(ApiError::new(
            ErrorCode::UnsupportedEndpointType,
            format!("Unsupported endpoint type {other}"),
        )),
    }
}
