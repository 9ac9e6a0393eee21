//! ConsumerGroupDescribe (69), versions 0 to 1: state, members and targets of consumer groups (KIP-848).
//!
//! A group of another type gets GroupIdNotFound. Clients then try DescribeGroups.

use std::sync::Arc;

use broker::Image;
use broker::groups::managed::{Kind, MemberDescription, Units};
use wire::messages::consumer_group_describe::{
    Assignment, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedGroup,
    Member, TopicPartitions,
};

use super::group_fields::text;
use super::managed_fields::{describe, described, named_topics, texts};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Describes each requested consumer group, with its assignor and its members.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: ConsumerGroupDescribeRequest,
) -> Reply {
    let outcomes = describe(&shared.broker, Kind::Consumer, &request.group_ids);
    let image = shared.broker.image();
    let operations = request.include_authorized_operations;
    Reply::later(async move {
        let groups = outcomes.await.into_iter().map(|(group_id, outcome)| {
            described!(group_id, outcome, operations, |group| {
                assignor_name: text(group.assignor),
                members: group.members.iter().map(|member| show(&image, member)).collect(),
            })
        });
        call.answer(&ConsumerGroupDescribeResponse {
            throttle_time_ms: 0,
            groups: groups.collect(),
        })
    })
}

/// Converts a member's description for the response. Its type is 0 if it uses the classic protocol, and otherwise 1.
fn show(image: &Image, member: &MemberDescription) -> Member {
    let profile = &member.profile;
    Member {
        member_id: text(&member.id),
        instance_id: profile.instance_id.as_deref().map(text),
        rack_id: profile.rack_id.as_deref().map(text),
        member_epoch: member.epoch,
        client_id: text(&profile.client_id),
        client_host: text(&profile.client_host),
        subscribed_topic_names: texts(&profile.subscription.names),
        subscribed_topic_regex: profile.subscription.regex.as_deref().map(text),
        assignment: assignment(image, &member.assigned),
        target_assignment: assignment(image, &member.target),
        member_type: i8::from(profile.classic.is_none()),
    }
}

fn assignment(image: &Image, units: &Units) -> Assignment {
    let topic =
        |(topic_id, topic_name, partitions)| TopicPartitions { topic_id, topic_name, partitions };
    Assignment { topic_partitions: named_topics(image, units).map(topic).collect() }
}
