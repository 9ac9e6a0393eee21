//! ConsumerGroupDescribe (69), versions 0 to 1: state, members and targets of consumer groups
//! (KIP-848).
//!
//! A group of another type gets GroupIdNotFound. Clients then try DescribeGroups.

use std::sync::Arc;

use broker::Image;
use broker::groups::managed::{AssignmentUnits, GroupType, MemberDescription};
use wire::messages::consumer_group_describe::{
    Assignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup,
    Member, TopicPartitions,
};

use super::group_fields::to_wire_str;
use super::managed_fields::{describe_groups, described_group, partitions_by_topic, to_wire_strs};
use super::permissions::AuthorizedOperations;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Describes each requested consumer group, with its assignor and its members.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ConsumerGroupDescribeRequest,
) -> Reply {
    let outcomes = describe_groups(&server.broker, GroupType::Consumer, &request.group_ids);
    let image = server.broker.image();
    let operations = AuthorizedOperations::from_flag(request.include_authorized_operations);
    Reply::later(async move {
        let groups = outcomes.await.into_iter().map(|(group_id, outcome)| {
            described_group!(group_id, outcome, operations, |group| {
                assignor_name: to_wire_str(group.assignor),
                members: group.members.iter().map(|member| to_response_member(&image, member)).collect(),
            })
        });
        context.encode_response(&ConsumerGroupDescribeResponse {
            throttle_time_ms: 0,
            groups: groups.collect(),
        })
    })
}

/// Converts a member's description for the response. Its type is 0 if it uses the classic protocol,
/// and otherwise 1.
fn to_response_member(image: &Image, member: &MemberDescription) -> Member {
    let profile = &member.profile;
    Member {
        member_id: to_wire_str(&member.id),
        instance_id: profile.instance_id.as_deref().map(to_wire_str),
        rack_id: profile.rack_id.as_deref().map(to_wire_str),
        member_epoch: member.epoch,
        client_id: to_wire_str(&profile.client_id),
        client_host: to_wire_str(&profile.client_host),
        subscribed_topic_names: to_wire_strs(&profile.subscription.names),
        subscribed_topic_regex: profile.subscription.regex.as_deref().map(to_wire_str),
        assignment: to_response_assignment(image, &member.assigned),
        target_assignment: to_response_assignment(image, &member.target),
        member_type: i8::from(profile.classic.is_none()),
    }
}

fn to_response_assignment(image: &Image, units: &AssignmentUnits) -> Assignment {
    let topic = |(topic_id, topic_name, partitions)| TopicPartitions {
        topic_id,
        topic_name,
        partitions,
    };
    Assignment {
        topic_partitions: partitions_by_topic(image, units).map(topic).collect(),
    }
}
