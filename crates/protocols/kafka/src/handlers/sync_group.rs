//! SyncGroup (14), versions 0 to 5: the leader of a classic group sends the assignment, and each
//! member gets its own part.
//!
//! From version 5 a request has to name the group's protocol type and protocol (KIP-559).

use std::sync::Arc;

use broker::groups::{Assignment, GroupReply, GroupRequest, SyncRequest};
use wire::ErrorCode;
use wire::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};

use super::group_fields::{to_owned_bytes, to_owned_name, to_wire_bytes, to_wire_str};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version that names the protocol.
const PROTOCOL_SINCE: i16 = 5;

/// Passes SyncGroup, with the leader's assignments if it has any, to the coordinator of a classic
/// group. Responds with this member's assignment.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: SyncGroupRequest,
) -> Reply {
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if context.version >= PROTOCOL_SINCE && !names_protocol {
        return Reply::Now(
            context.encode_response(&error_response(ErrorCode::InconsistentGroupProtocol)),
        );
    }

    let assignments = request.assignments.iter().map(|entry| Assignment {
        member_id: entry.member_id.to_string(),
        assignment: to_owned_bytes(&entry.assignment),
    });
    let sync = SyncRequest {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        generation: request.generation_id,
        assignments: assignments.collect(),
        instance_id: to_owned_name(request.group_instance_id),
        protocol_type: to_owned_name(request.protocol_type),
        protocol_name: to_owned_name(request.protocol_name),
    };

    let groups = server.broker.groups().clone();
    Reply::later(async move {
        let response = match groups.request(GroupRequest::Sync(sync)).await {
            GroupReply::Sync(Ok(synced)) => SyncGroupResponse {
                protocol_type: synced.protocol_type.as_deref().map(to_wire_str),
                protocol_name: synced.protocol_name.as_deref().map(to_wire_str),
                assignment: to_wire_bytes(&synced.assignment),
                ..SyncGroupResponse::default()
            },
            GroupReply::Sync(Err(error)) => error_response(error.error_code()),
            other => unreachable!("a sync was answered with {other:?}"),
        };
        context.encode_response(&response)
    })
}

fn error_response(error: ErrorCode) -> SyncGroupResponse {
    SyncGroupResponse {
        error_code: error.number(),
        ..SyncGroupResponse::default()
    }
}
