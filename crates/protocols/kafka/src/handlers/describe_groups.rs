//! DescribeGroups (15), versions 0 to 6: state and members of classic groups.
//!
//! A group that does not exist has state `Dead`. From version 6 it also has the error GroupIdNotFound
//! (KIP-1043).
//!
//! Unlike Kafka, it also describes consumer groups (KIP-848), so that older tools show their members.
//!
//! The handler reports all authorized operations (KIP-430), and [`crate::table`] removes those that the client may not perform.

use std::sync::Arc;

use broker::groups::{GroupDescription, GroupError, GroupReply, GroupRequest};
use wire::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use wire::{ErrorCode, Str};

use super::group_fields::{bytes, text};
use super::permissions;
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// First version with an error for a group that does not exist.
const NOT_FOUND_SINCE: i16 = 6;

/// Asks the coordinator for the state and the members of each requested group, one group after another.
pub(crate) fn handle(shared: &Arc<Shared>, call: Call, request: DescribeGroupsRequest) -> Reply {
    let names: Vec<String> = request.groups.iter().map(|name| name.to_string()).collect();
    let operations = request.include_authorized_operations;
    let groups = shared.broker.groups().clone();
    Reply::later(async move {
        let mut described = Vec::with_capacity(names.len());
        for group_id in names {
            match groups.request(GroupRequest::Describe { group_id }).await {
                GroupReply::Describe(group) => {
                    described.push(show(call.version, group, operations));
                }
                other => unreachable!("a describe was answered with {other:?}"),
            }
        }
        call.answer(&DescribeGroupsResponse {
            groups: described,
            ..DescribeGroupsResponse::default()
        })
    })
}

/// Converts a group's description for a response of this version. `operations` says whether to include the authorized operations.
fn show(version: i16, group: GroupDescription, operations: bool) -> DescribedGroup {
    let (error, message) = match group.error {
        None => (ErrorCode::None, None),
        Some(GroupError::GroupIdNotFound) if version < NOT_FOUND_SINCE => (ErrorCode::None, None),
        Some(GroupError::GroupIdNotFound) => {
            let message = format!("Group {} not found.", group.group_id);
            (ErrorCode::GroupIdNotFound, Some(Str::from(message)))
        }
        Some(error) => {
            return DescribedGroup {
                error_code: error.code().number(),
                error_message: (version >= NOT_FOUND_SINCE).then(|| text(&error.to_string())),
                group_id: Str::from(group.group_id),
                ..DescribedGroup::default()
            };
        }
    };
    let members = group.members.iter().map(|member| DescribedGroupMember {
        member_id: text(&member.member_id),
        group_instance_id: member.instance_id.as_deref().map(text),
        client_id: text(&member.client_id),
        client_host: text(&member.client_host),
        member_metadata: bytes(&member.metadata),
        member_assignment: bytes(&member.assignment),
    });
    DescribedGroup {
        error_code: error.number(),
        error_message: message,
        group_state: Str::from_static(group.state.as_str()),
        protocol_type: text(group.protocol_type.as_deref().unwrap_or_default()),
        protocol_data: text(group.protocol_name.as_deref().unwrap_or_default()),
        members: members.collect(),
        authorized_operations: permissions::group(operations),
        group_id: Str::from(group.group_id),
    }
}
