//! DescribeGroups (15), versions 0 to 6: state and members of classic groups.
//!
//! A group that does not exist has state `Dead`. From version 6 it also has the error
//! GroupIdNotFound (KIP-1043).
//!
//! Unlike Kafka, it also describes consumer groups (KIP-848), so that older tools show their
//! members.
//!
//! The handler reports all authorized operations (KIP-430), and [`crate::table`] removes those that
//! the client may not perform.

use std::sync::Arc;

use broker::groups::{GroupDescription, GroupError, GroupReply, GroupRequest};
use wire::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use wire::{ErrorCode, Str};

use super::group_fields::{to_wire_bytes, to_wire_str};
use super::permissions::{self, AuthorizedOperations};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// First version with an error for a group that does not exist.
const NOT_FOUND_SINCE: i16 = 6;

/// Asks the coordinator for the state and the members of each requested group, one group after
/// another.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: DescribeGroupsRequest,
) -> Reply {
    let names: Vec<String> = request.groups.iter().map(|name| name.to_string()).collect();
    let operations = AuthorizedOperations::from_flag(request.include_authorized_operations);
    let groups = server.broker.groups().clone();
    Reply::later(async move {
        let mut described = Vec::with_capacity(names.len());
        for group_id in names {
            match groups.request(GroupRequest::Describe { group_id }).await {
                GroupReply::Describe(group) => {
                    described.push(to_response_group(context.version, group, operations));
                }
                other => unreachable!("a describe was answered with {other:?}"),
            }
        }
        context.encode_response(&DescribeGroupsResponse {
            groups: described,
            ..DescribeGroupsResponse::default()
        })
    })
}

/// Converts a group's description for a response of this version. A group that does not exist has
/// the state `Dead`, and is an error only from version 6 (KIP-1043).
fn to_response_group(
    version: i16,
    group: GroupDescription,
    operations: AuthorizedOperations,
) -> DescribedGroup {
    let (error, message) = match group.error {
        None => (ErrorCode::None, None),
        Some(GroupError::GroupIdNotFound) if version < NOT_FOUND_SINCE => (ErrorCode::None, None),
        Some(GroupError::GroupIdNotFound) => {
            let message = format!("Group {} not found.", group.group_id);
            (ErrorCode::GroupIdNotFound, Some(Str::from(message)))
        }
        Some(error) => {
            return DescribedGroup {
                error_code: error.error_code().number(),
                error_message: (version >= NOT_FOUND_SINCE)
                    .then(|| to_wire_str(&error.to_string())),
                group_id: Str::from(group.group_id),
                ..DescribedGroup::default()
            };
        }
    };
    let members = group.members.iter().map(|member| DescribedGroupMember {
        member_id: to_wire_str(&member.member_id),
        group_instance_id: member.instance_id.as_deref().map(to_wire_str),
        client_id: to_wire_str(&member.client_id),
        client_host: to_wire_str(&member.client_host),
        member_metadata: to_wire_bytes(&member.metadata),
        member_assignment: to_wire_bytes(&member.assignment),
    });
    DescribedGroup {
        error_code: error.number(),
        error_message: message,
        group_state: Str::from_static(group.state.as_str()),
        protocol_type: to_wire_str(group.protocol_type.as_deref().unwrap_or_default()),
        protocol_data: to_wire_str(group.protocol_name.as_deref().unwrap_or_default()),
        members: members.collect(),
        authorized_operations: permissions::group(operations),
        group_id: Str::from(group.group_id),
    }
}
