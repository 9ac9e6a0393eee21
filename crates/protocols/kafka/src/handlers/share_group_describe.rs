//! ShareGroupDescribe (77), version 1: state and members of share groups (KIP-932).

use std::sync::Arc;

use broker::Image;
use broker::groups::managed::{Kind, MemberDescription};
use wire::messages::share_group_describe::{
    Assignment, DescribedGroup, Member, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    TopicPartitions,
};

use super::group_fields::text;
use super::managed_fields::{describe, described, named_topics, texts};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Describes each requested share group, with its assignor and its members.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: ShareGroupDescribeRequest,
) -> Reply {
    let outcomes = describe(&shared.broker, Kind::Share, &request.group_ids);
    let image = shared.broker.image();
    let operations = request.include_authorized_operations;
    Reply::later(async move {
        let groups = outcomes.await.into_iter().map(|(group_id, outcome)| {
            described!(group_id, outcome, operations, |group| {
                assignor_name: text(group.assignor),
                members: group.members.iter().map(|member| show(&image, member)).collect(),
            })
        });
        call.answer(&ShareGroupDescribeResponse { throttle_time_ms: 0, groups: groups.collect() })
    })
}

fn show(image: &Image, member: &MemberDescription) -> Member {
    let topics = named_topics(image, &member.assigned).map(|(topic_id, topic_name, partitions)| {
        TopicPartitions { topic_id, topic_name, partitions }
    });
    Member {
        member_id: text(&member.id),
        rack_id: member.profile.rack_id.as_deref().map(text),
        member_epoch: member.epoch,
        client_id: text(&member.profile.client_id),
        client_host: text(&member.profile.client_host),
        subscribed_topic_names: texts(&member.profile.subscription.names),
        assignment: Assignment { topic_partitions: topics.collect() },
    }
}
