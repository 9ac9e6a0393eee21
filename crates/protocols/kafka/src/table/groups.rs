//! The rows for coordinators, members of groups, and committed offsets.

use broker::access::Action::{Delete, Describe, Read};
use broker::access::Resource;
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseTopics,
};
use wire::messages::streams_group_heartbeat::Topology;
use wire::{ErrorCode, Str};

use super::{
    Authorization, audited_by_operation, authorize_items, filter_response, reject_if_denied,
    take_denied,
};
use crate::authorizer::{AuthResult, RequestAuthorizer};
use crate::handlers::find_coordinator::{GROUP, TRANSACTION};

/// Each group needs Describe, and so does every topic that its description has.
macro_rules! check_described_groups {
    ($names:expr, $authorizer:ident, |$group:ident| $topics:expr) => {
        filter_response(
            check_each_item!($names => groups, |name| $authorizer.check_group(Describe, name), error_entry!(named group_id)),
            |authorizer, response| for $group in &mut response.groups {
                authorizer.retain_authorized_operations(&mut $group.authorized_operations, Resource::group(&$group.group_id));
                let is_visible = $topics.all(|topic: &Str| authorizer.can_describe_topic(topic));
                if !is_visible {
                    $group.group_id = std::mem::take($group).group_id;
                    $group.error_code = ErrorCode::TopicAuthorizationFailed.number();
                }
            },
        )
    };
}

rows! {
    FindCoordinatorRequest(request, authorizer) => {
        let allowed = |key: &Str| match request.key_type {
            GROUP => authorizer.check_group(Describe, key),
            TRANSACTION => authorizer.check_transactional_id(Describe, key),
            _ => authorizer.check_is_node(),
        };
        match authorizer.version {
            ..4 => reject_if_denied(allowed(&request.key), |coordinator: &mut Self::Response, code| {
                (coordinator.error_code, coordinator.node_id, coordinator.port) = (code, -1, -1);
            }),
            4.. => check_each_item!(request.coordinator_keys => coordinators, allowed, |key, coordinator, code| {
                (coordinator.key, coordinator.error_code, coordinator.node_id, coordinator.port) = (key.deep_copy(), code, -1, -1);
            }),
        }
    };
    JoinGroupRequest(request, authorizer) => reject_if_denied(authorizer.check_group(Read, &request.group_id), |response: &mut Self::Response, code| {
        (response.error_code, response.protocol_name) = (code, Some(Str::default()));
    });
    SyncGroupRequest(request, authorizer) => check_request!(authorizer.check_group(Read, &request.group_id));
    HeartbeatRequest(request, authorizer) => check_request!(authorizer.check_group(Read, &request.group_id));
    LeaveGroupRequest(request, authorizer) => check_request!(authorizer.check_group(Read, &request.group_id));
    ConsumerGroupHeartbeatRequest(request, authorizer) => filter_response(
        check_request!(check_subscription(authorizer, &request.group_id, request.subscribed_topic_names.iter().flatten())),
        // A pattern may match any topic.
        |authorizer, response| if let Some(assignment) = &mut response.assignment {
            assignment.topic_partitions.retain(|topic| authorizer.can_describe_topic_or_id("", topic.topic_id));
        },
    );
    ShareGroupHeartbeatRequest(request, authorizer) =>
        check_request!(check_subscription(authorizer, &request.group_id, request.subscribed_topic_names.iter().flatten()));
    StreamsGroupHeartbeatRequest(request, authorizer) => check_request!(check_topology(authorizer, &request.group_id, request.topology.as_ref()));
    StreamsGroupTopologyDescriptionUpdateRequest(request, authorizer) => check_request!(authorizer.check_group(Read, &request.group_id));

    ListGroupsRequest(_, _) => filter_response(Ok(None), |authorizer, response: &mut Self::Response| {
        if !authorizer.is_permitted(Describe, Resource::CLUSTER) {
            response.groups.retain(|group| authorizer.is_permitted(Describe, Resource::group(&group.group_id)));
        }
    });
    DescribeGroupsRequest(request, authorizer) => check_described_groups!(request.groups, authorizer, |group| std::iter::empty());
    ConsumerGroupDescribeRequest(request, authorizer) => check_described_groups!(request.group_ids, authorizer, |group| {
        let assignments = group.members.iter().flat_map(|member| [&member.assignment, &member.target_assignment]);
        assignments.flat_map(|assignment| &assignment.topic_partitions).map(|topic| &topic.topic_name)
    });
    ShareGroupDescribeRequest(request, authorizer) => check_described_groups!(request.group_ids, authorizer, |group| {
        group.members.iter().flat_map(|member| &member.assignment.topic_partitions).map(|topic| &topic.topic_name)
    });
    StreamsGroupDescribeRequest(request, authorizer) => check_described_groups!(request.group_ids, authorizer, |group| {
        group.topology.iter().flat_map(|topology| topology.subtopologies.iter().flatten()).flat_map(|subtopology| {
            let internal = subtopology.state_changelog_topics.iter().chain(&subtopology.repartition_source_topics);
            internal.map(|topic| &topic.name).chain(&subtopology.source_topics).chain(&subtopology.repartition_sink_topics)
        })
    });
    DeleteGroupsRequest(request, authorizer) =>
        audited_by_operation(check_each_item!(request.groups_names => results, |name| authorizer.check_group(Delete, name), error_entry!(named group_id)), authorizer);

    OffsetCommitRequest(request, authorizer) => check_each_item!(
        after authorizer.check_group(Read, &request.group_id),
        request.topics => topics,
        |topic| authorizer.check_read_filtered(&topic.name, topic.topic_id).map(drop),
        error_entry!([name, topic_id], partitions.partition_index => partitions.partition_index)
    );
    OffsetDeleteRequest(request, authorizer) => audited_by_operation(check_request!(authorizer.check_group(Delete, &request.group_id)).and_then(|_| check_each_item!(
        request.topics => topics,
        |topic| authorizer.check_topic(Read, &topic.name),
        error_entry!([name], partitions.partition_index => partitions.partition_index)
    )), authorizer);
    OffsetFetchRequest(request, authorizer) => {
        if authorizer.version >= 8 {
            return authorize_batched_offset_fetch(request, authorizer);
        }
        let group = authorizer.check_group(Describe, &request.group_id);
        // Version 1 has errors only for partitions.
        check_request!(if authorizer.version >= 2 { group } else { Ok(()) })?;
        let authorization = check_each_item!(
            after group,
            (*request.topics.as_mut().unwrap_or(&mut Vec::new())) => topics,
            |topic| authorizer.check_topic(Describe, &topic.name),
            error_entry!([name], partition_indexes => partitions.partition_index { committed_offset: -1 })
        );
        filter_response(authorization, |authorizer, response| response.topics.retain(|topic| authorizer.can_describe_topic(&topic.name)))
    };
}

/// Checks that a member may read from `group`, and may describe each topic that it subscribes to.
fn check_subscription<'a>(
    authorizer: &RequestAuthorizer,
    group: &str,
    mut topics: impl Iterator<Item = &'a Str>,
) -> AuthResult {
    authorizer
        .check_group(Read, group)
        .and_then(|()| topics.try_for_each(|topic| authorizer.check_topic(Describe, topic)))
}

/// Checks that a streams member may use the group and its topology's topics. It also needs `Create`
/// for missing internal topics, because the broker creates them on its behalf.
fn check_topology(
    authorizer: &RequestAuthorizer,
    group: &str,
    topology: Option<&Topology>,
) -> AuthResult {
    let subtopologies = topology.iter().flat_map(|topology| &topology.subtopologies);
    let internal_topics = subtopologies.clone().flat_map(|subtopology| {
        subtopology
            .state_changelog_topics
            .iter()
            .chain(&subtopology.repartition_source_topics)
    });
    let internal_topics = internal_topics.map(|topic| &topic.name);
    let source_and_sink_topics = subtopologies.flat_map(|subtopology| {
        subtopology
            .source_topics
            .iter()
            .chain(&subtopology.repartition_sink_topics)
    });
    check_subscription(
        authorizer,
        group,
        source_and_sink_topics.chain(internal_topics.clone()),
    )?;
    let image = authorizer.broker().image();
    internal_topics
        .filter(|name| image.topic(name).is_none())
        .try_for_each(|name| authorizer.check_create_topic(name))
}

/// Authorizes OffsetFetch from version 8: removes denied groups and topics from the request, and
/// adds their errors to the response. A request for all topics of a group gets only those that the
/// client may describe.
fn authorize_batched_offset_fetch(
    request: &mut OffsetFetchRequest,
    authorizer: &RequestAuthorizer,
) -> Authorization<OffsetFetchResponse> {
    let authorization = authorize_items(
        &mut request.groups,
        |response: &mut OffsetFetchResponse| &mut response.groups,
        |group| authorizer.check_group(Describe, &group.group_id),
        error_entry!([group_id]),
    );
    let denied_topics: Vec<Vec<OffsetFetchResponseTopics>> = Vec::from_iter(request.groups.iter_mut().map(|group| {
        take_denied::<_, OffsetFetchResponseTopics>(
            group.topics.as_mut().unwrap_or(&mut Vec::new()),
            |topic| authorizer.check_topic_or_id(Describe, &topic.name, topic.topic_id),
            error_entry!([name, topic_id], partition_indexes => partitions.partition_index { committed_offset: -1 }),
        )
    }));
    filter_response(authorization, move |authorizer, response| {
        // The handler responds in the order of the request, so the groups match by position.
        for (group, denied_topics) in response.groups.iter_mut().zip(&denied_topics) {
            group
                .topics
                .retain(|topic| authorizer.can_describe_topic_or_id(&topic.name, topic.topic_id));
            group.topics.extend_from_slice(denied_topics);
        }
    })
}
