//! Heartbeat (12), versions 0 to 4: keeps the session of a classic group's member alive.
//!
//! If the group is rebalancing, the response tells the member to rejoin.

use std::sync::Arc;

use broker::groups::{self, GroupReply, GroupRequest};
use wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

use super::group_fields::name;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Passes the heartbeat of a classic group's member to the coordinator. After a success, it notes that this connection holds the
/// membership.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: HeartbeatRequest) -> Reply {
    let beat = groups::HeartbeatRequest {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        instance_id: name(request.group_instance_id),
        generation: request.generation_id,
    };

    let broker = shared.broker.clone();
    let group_id = request.group_id.detach();
    let member_id = request.member_id.detach();
    Reply::later(async move {
        let error = match broker.groups().request(GroupRequest::Heartbeat(beat)).await {
            GroupReply::Heartbeat(outcome) => outcome.code(),
            other => unreachable!("a heartbeat was answered with {other:?}"),
        };
        if error == wire::ErrorCode::None {
            call.holds_membership(&broker, &group_id, &member_id);
        }
        call.answer(&HeartbeatResponse {
            error_code: error.number(),
            ..HeartbeatResponse::default()
        })
    })
}
