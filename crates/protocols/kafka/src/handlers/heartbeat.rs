//! Heartbeat (12), versions 0 to 4: keeps the session of a classic group's member alive.
//!
//! If the group is rebalancing, the response tells the member to rejoin.

use std::sync::Arc;

use broker::groups::{self, GroupReply, GroupRequest};
use wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

use super::group_fields::to_owned_name;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Passes the heartbeat of a classic group's member to the coordinator. After a success, the member
/// is registered to be removed from its group if an operator ends this user's session.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: HeartbeatRequest,
) -> Reply {
    let heartbeat = groups::HeartbeatRequest {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        instance_id: to_owned_name(request.group_instance_id),
        generation: request.generation_id,
    };

    let broker = server.broker.clone();
    let group_id = request.group_id.deep_copy();
    let member_id = request.member_id.deep_copy();
    Reply::later(async move {
        let error = match broker
            .groups()
            .request(GroupRequest::Heartbeat(heartbeat))
            .await
        {
            GroupReply::Heartbeat(outcome) => outcome.error_code(),
            other => unreachable!("a heartbeat was answered with {other:?}"),
        };
        if error == wire::ErrorCode::None {
            context.leave_group_on_logout(&broker, &group_id, &member_id);
        }
        context.encode_response(&HeartbeatResponse {
            error_code: error.number(),
            ..HeartbeatResponse::default()
        })
    })
}
