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

use super::group_fields::{name, text};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// First version that names several members.
const MEMBERS_SINCE: i16 = 3;

/// Removes members from a classic group. Before `MEMBERS_SINCE`, a request has one member, whose error is that of the response.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: LeaveGroupRequest) -> Reply {
    let members: Vec<_> = if call.version >= MEMBERS_SINCE {
        let members = request.members.into_iter().map(|member| LeavingMember {
            member_id: member.member_id.to_string(),
            instance_id: name(member.group_instance_id),
        });
        members.collect()
    } else {
        vec![LeavingMember { member_id: request.member_id.to_string(), instance_id: None }]
    };

    let named = members.clone();
    let leave = LeaveRequest { group_id: request.group_id.to_string(), members };
    let broker = shared.broker.clone();
    let group = leave.group_id.clone();
    Reply::later(async move {
        let (mut error, left) = match broker.groups().request(GroupRequest::Leave(leave)).await {
            GroupReply::Leave(Ok(left)) => (ErrorCode::None, left),
            GroupReply::Leave(Err(GroupError::UnknownMemberId)) => {
                // If the group does not exist, each member gets that error.
                (ErrorCode::None, named.into_iter().map(unknown).collect())
            }
            GroupReply::Leave(Err(error)) => (error.code(), Vec::new()),
            other => unreachable!("a leave was answered with {other:?}"),
        };

        for member in left.iter().filter(|it| it.error.is_none()) {
            call.ends_membership(&broker, &group, &member.member_id);
        }

        if call.version < MEMBERS_SINCE && error == ErrorCode::None {
            error = left.first().map_or(ErrorCode::None, |member| member.error.code());
        }

        let listed = if call.version >= MEMBERS_SINCE { left } else { Vec::new() };
        let members = listed.iter().map(|member| MemberResponse {
            member_id: text(&member.member_id),
            group_instance_id: member.instance_id.as_deref().map(text),
            error_code: member.error.code().number(),
        });

        call.answer(&LeaveGroupResponse {
            error_code: error.number(),
            members: members.collect(),
            ..LeaveGroupResponse::default()
        })
    })
}

fn unknown(member: LeavingMember) -> LeftMember {
    LeftMember {
        member_id: member.member_id,
        instance_id: member.instance_id,
        error: Some(GroupError::UnknownMemberId),
    }
}
