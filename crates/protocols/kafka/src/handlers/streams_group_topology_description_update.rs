//! StreamsGroupTopologyDescriptionUpdate (93), version 0: refuses with UnsupportedVersion.
//!
//! Kafka stores descriptions only through a plugin, and gives this answer without one (KIP-1331). Members
//! send the request only when a heartbeat asks for it, which none does here.

use std::sync::Arc;

use wire::ErrorCode;
use wire::messages::streams_group_topology_description_update::{
    StreamsGroupTopologyDescriptionUpdateRequest, StreamsGroupTopologyDescriptionUpdateResponse,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::shared::Shared;

pub(crate) fn handle(
    _: &Arc<Shared>,
    call: Call,
    _: StreamsGroupTopologyDescriptionUpdateRequest,
) -> Reply {
    Reply::Now(call.answer(&StreamsGroupTopologyDescriptionUpdateResponse {
        throttle_time_ms: 0,
        error_code: ErrorCode::UnsupportedVersion.number(),
        error_message: Some("this broker does not store descriptions of topologies".into()),
    }))
}
