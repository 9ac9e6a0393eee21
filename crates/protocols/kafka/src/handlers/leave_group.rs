//! LeaveGroup (13), versions 0 to 5: removes members from a classic group.
//!
//! Versions 0 to 2 name one member, and its error is that of the response. From version 3 a request
//! names several members, static ones by their instance id (KIP-345), and each has its own error.
//!
//! Gap: the reason (KIP-800) is ignored.

use std::sync::Arc;

use broker::groups::{
    GroupError, GroupReply, GroupRequest, LeaveRequest, LeavingMember, LeftMember,
};
use wire::ErrorCode;
use wire::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse, MemberResponse};

use super::group_fields::{to_owned_name, to_wire_str};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version that names several members.
const BATCHED_SINCE: i16 = 3;

/// Removes members from a classic group. Before `BATCHED_SINCE`, a request has one member, whose
/// error is that of the response.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: LeaveGroupRequest,
) -> Reply {
    let members: Vec<_> = if context.version >= BATCHED_SINCE {
        let members = request.members.into_iter().map(|member| LeavingMember {
            member_id: member.member_id.to_string(),
            instance_id: to_owned_name(member.group_instance_id),
        });
        members.collect()
    } else {
        vec![LeavingMember {
            member_id: request.member_id.to_string(),
            instance_id: None,
        }]
    };

    let requested_members = members.clone();
    let leave_request = LeaveRequest {
        group_id: request.group_id.to_string(),
        members,
    };
    let broker = server.broker.clone();
    let group = leave_request.group_id.clone();
    Reply::later(async move {
        let (mut error, results) = match broker
            .groups()
            .request(GroupRequest::Leave(leave_request))
            .await
        {
            GroupReply::Leave(Ok(results)) => (ErrorCode::None, results),
            GroupReply::Leave(Err(GroupError::UnknownMemberId)) => {
                // If the group does not exist, each member gets that error.
                (
                    ErrorCode::None,
                    requested_members
                        .into_iter()
                        .map(unknown_member_result)
                        .collect(),
                )
            }
            GroupReply::Leave(Err(error)) => (error.error_code(), Vec::new()),
            other => unreachable!("a leave was answered with {other:?}"),
        };

        for member in results.iter().filter(|member| member.error.is_none()) {
            context.cancel_leave_on_logout(&broker, &group, &member.member_id);
        }

        if context.version < BATCHED_SINCE && error == ErrorCode::None {
            error = results
                .first()
                .map_or(ErrorCode::None, |member| member.error.error_code());
        }

        let response_members = if context.version >= BATCHED_SINCE {
            results
        } else {
            Vec::new()
        };
        let members = response_members.iter().map(|member| MemberResponse {
            member_id: to_wire_str(&member.member_id),
            group_instance_id: member.instance_id.as_deref().map(to_wire_str),
            error_code: member.error.error_code().number(),
        });

        context.encode_response(&LeaveGroupResponse {
            error_code: error.number(),
            members: members.collect(),
            ..LeaveGroupResponse::default()
        })
    })
}

fn unknown_member_result(member: LeavingMember) -> LeftMember {
    LeftMember {
        member_id: member.member_id,
        instance_id: member.instance_id,
        error: Some(GroupError::UnknownMemberId),
    }
}
