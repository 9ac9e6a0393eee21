//! StreamsGroupTopologyDescriptionUpdate (93), version 0: rejects with UnsupportedVersion.
//!
//! Kafka stores descriptions only through a plugin, and gives this answer without one (KIP-1331).
//! Members send the request only when a heartbeat asks for it, which none does here.

use std::sync::Arc;

use wire::ErrorCode;
use wire::messages::streams_group_topology_description_update::{
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
};

use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Always responds with `UnsupportedVersion`, as Kafka does without a plugin that stores topology
/// descriptions (KIP-1331).
pub(crate) fn handle(
    _: &Arc<ServerState>,
    context: RequestContext,
    _: StreamsGroupTopologyDescriptionUpdateRequest,
) -> Reply {
    Reply::Now(
        context.encode_response(&StreamsGroupTopologyDescriptionUpdateResponse {
            throttle_time_ms: 0,
            error_code: ErrorCode::UnsupportedVersion.number(),
            error_message: Some("this broker does not store descriptions of topologies".into()),
        }),
    )
}
