//! ShareGroupDescribe (77), version 1: state and members of share groups (KIP-932).

use std::sync::Arc;

use broker::Image;
use broker::groups::managed::{GroupType, MemberDescription};
use wire::messages::share_group_describe::{
    Assignment, DescribedGroup, Member, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    TopicPartitions,
};

use super::group_fields::to_wire_str;
use super::managed_fields::{describe_groups, described_group, partitions_by_topic, to_wire_strs};
use super::permissions::AuthorizedOperations;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Describes each requested share group, with its assignor and its members.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: ShareGroupDescribeRequest,
) -> Reply {
    let outcomes = describe_groups(&server.broker, GroupType::Share, &request.group_ids);
    let image = server.broker.image();
    let operations = AuthorizedOperations::from_flag(request.include_authorized_operations);
    Reply::later(async move {
        let groups = outcomes.await.into_iter().map(|(group_id, outcome)| {
            described_group!(group_id, outcome, operations, |group| {
                assignor_name: to_wire_str(group.assignor),
                members: group.members.iter().map(|member| to_response_member(&image, member)).collect(),
            })
        });
        context.encode_response(&ShareGroupDescribeResponse {
            throttle_time_ms: 0,
            groups: groups.collect(),
        })
    })
}

fn to_response_member(image: &Image, member: &MemberDescription) -> Member {
    let topics =
        partitions_by_topic(image, &member.assigned).map(|(topic_id, topic_name, partitions)| {
            TopicPartitions {
                topic_id,
                topic_name,
                partitions,
            }
        });
    Member {
        member_id: to_wire_str(&member.id),
        rack_id: member.profile.rack_id.as_deref().map(to_wire_str),
        member_epoch: member.epoch,
        client_id: to_wire_str(&member.profile.client_id),
        client_host: to_wire_str(&member.profile.client_host),
        subscribed_topic_names: to_wire_strs(&member.profile.subscription.names),
        assignment: Assignment {
            topic_partitions: topics.collect(),
        },
    }
}
