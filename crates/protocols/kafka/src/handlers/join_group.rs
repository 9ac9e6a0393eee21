//! JoinGroup (11), versions 0 to 9: joins a classic group and waits for the rebalance.
//!
//! | version | what it added |
//! |---|---|
//! | 1 | the rebalance timeout; before, the session timeout is used |
//! | 4 | a new dynamic member first gets an id (KIP-394) |
//! | 5 | static members (KIP-345) |
//! | 9 | a static leader that returns may be told to keep the assignment (KIP-814) |
//!
//! Gaps: names longer than 1 KiB are rejected, unlike in Kafka; the reason (KIP-800) is ignored.

use std::sync::Arc;

use broker::groups::{GroupReply, GroupRequest, JoinRequest, JoinResponse, Protocol};
use wire::messages::join_group::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use wire::{ErrorCode, Str};

use super::group_fields::{
    check_id_lengths, to_owned_bytes, to_owned_name, to_wire_bytes, to_wire_str,
};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version in which a new member has to join twice.
const MEMBER_ID_REQUIRED_SINCE: i16 = 4;

/// First version whose protocol name may be null.
const NULL_PROTOCOL_SINCE: i16 = 7;

/// First version with `skip_assignment`.
const SKIP_ASSIGNMENT_SINCE: i16 = 9;

/// Passes a member's request to join a classic group to the coordinator, and waits for the outcome.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: JoinGroupRequest,
) -> Reply {
    let instance = request.group_instance_id.as_deref();
    if let Err(error) = check_id_lengths(&request.group_id, &request.member_id, instance) {
        let response = error_response(context.version, error, Str::EMPTY);
        return Reply::Now(context.encode_response(&response));
    }

    let join_request = to_join_request(server, &context, request);
    let broker = server.broker.clone();
    let group = join_request.group_id.clone();
    Reply::later(async move {
        let response = match broker
            .groups()
            .request(GroupRequest::Join(join_request))
            .await
        {
            GroupReply::Join(Ok(joined)) => {
                context.leave_group_on_logout(&broker, &group, &joined.member_id);
                success_response(context.version, &joined)
            }
            GroupReply::Join(Err(rejection)) => error_response(
                context.version,
                rejection.error.error_code(),
                to_wire_str(&rejection.member_id),
            ),
            other => unreachable!("a join was answered with {other:?}"),
        };
        context.encode_response(&response)
    })
}

/// Converts the request for the group coordinator. Copies its fields, and adds random bits for a
/// new member id.
fn to_join_request(
    server: &ServerState,
    context: &RequestContext,
    request: JoinGroupRequest,
) -> JoinRequest {
    let has_rebalance_timeout = context.version >= 1 && request.rebalance_timeout_ms >= 0;
    let protocols = request.protocols.iter().map(|protocol| Protocol {
        name: Arc::from(protocol.name.as_str()),
        metadata: to_owned_bytes(&protocol.metadata),
    });
    JoinRequest {
        group_id: request.group_id.to_string(),
        member_id: request.member_id.to_string(),
        instance_id: to_owned_name(request.group_instance_id),
        client_id: context.client_id_string(),
        client_host: format!("/{}", context.peer_address.ip()),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms: if has_rebalance_timeout {
            request.rebalance_timeout_ms
        } else {
            request.session_timeout_ms
        },
        protocol_type: request.protocol_type.to_string(),
        protocols: protocols.collect(),
        requires_known_member_id: context.version >= MEMBER_ID_REQUIRED_SINCE,
        supports_skip_assignment: context.version >= SKIP_ASSIGNMENT_SINCE,
        random: u128::from_be_bytes(server.broker.env().random.id()),
    }
}

/// The response to a successful join, with the fields that this version has.
fn success_response(version: i16, joined: &JoinResponse) -> JoinGroupResponse {
    let members = joined.members.iter().map(|member| JoinGroupResponseMember {
        member_id: to_wire_str(&member.member_id),
        group_instance_id: member.instance_id.as_deref().map(to_wire_str),
        metadata: to_wire_bytes(&member.metadata),
    });
    JoinGroupResponse {
        generation_id: joined.generation,
        protocol_type: joined.protocol_type.as_deref().map(to_wire_str),
        protocol_name: protocol_name(version, joined.protocol_name.as_deref()),
        leader: to_wire_str(&joined.leader),
        // Only set for versions that have the field.
        skip_assignment: joined.skip_assignment && version >= SKIP_ASSIGNMENT_SINCE,
        member_id: to_wire_str(&joined.member_id),
        members: members.collect(),
        ..JoinGroupResponse::default()
    }
}

fn error_response(version: i16, error: ErrorCode, member_id: Str) -> JoinGroupResponse {
    JoinGroupResponse {
        error_code: error.number(),
        protocol_name: protocol_name(version, None),
        member_id,
        ..JoinGroupResponse::default()
    }
}

/// The protocol name for a response. Older versions cannot have null, so they get an empty name.
fn protocol_name(version: i16, name: Option<&str>) -> Option<Str> {
    match name {
        Some(name) => Some(to_wire_str(name)),
        None if version >= NULL_PROTOCOL_SINCE => None,
        None => Some(Str::EMPTY),
    }
}
