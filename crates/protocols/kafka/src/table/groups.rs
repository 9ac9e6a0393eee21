//! The rows for coordinators, members of groups, and committed offsets.

use broker::access::Action::{Delete, Describe, Read};
use broker::access::Resource;
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseTopics,
};
use wire::messages::streams_group_heartbeat::Topology;
use wire::{ErrorCode, Str};

use super::{Verdict, showing, sift, take_denied, unless};
use crate::handlers::find_coordinator::{GROUP, TRANSACTION};
use crate::rights::{Allowed, Rights};

/// Each group needs Describe, and so does every topic that its description has.
macro_rules! describe {
    ($names:expr, $may:ident, |$group:ident| $topics:expr) => {
        showing(
            each!($names => groups, |name| $may.group(Describe, name), refusal!(named group_id)),
            |may, response| for $group in &mut response.groups {
                may.narrow(&mut $group.authorized_operations, Resource::group(&$group.group_id));
                let is_visible = $topics.all(|topic: &Str| may.see(topic));
                if !is_visible {
                    $group.group_id = std::mem::take($group).group_id;
                    $group.error_code = ErrorCode::TopicAuthorizationFailed.number();
                }
            },
        )
    };
}

rows! {
    FindCoordinatorRequest(it, may) => {
        let allowed = |key: &Str| match it.key_type {
            GROUP => may.group(Describe, key),
            TRANSACTION => may.transaction(Describe, key),
            _ => may.act_as_node(),
        };
        match may.version {
            ..4 => unless(allowed(&it.key), |none: &mut Self::Response, code| {
                (none.error_code, none.node_id, none.port) = (code, -1, -1);
            }),
            4.. => each!(it.coordinator_keys => coordinators, allowed, |key, none, code| {
                (none.key, none.error_code, none.node_id, none.port) = (key.detach(), code, -1, -1);
            }),
        }
    };
    JoinGroupRequest(it, may) => unless(may.group(Read, &it.group_id), |response: &mut Self::Response, code| {
        (response.error_code, response.protocol_name) = (code, Some(Str::default()));
    });
    SyncGroupRequest(it, may) => whole!(may.group(Read, &it.group_id));
    HeartbeatRequest(it, may) => whole!(may.group(Read, &it.group_id));
    LeaveGroupRequest(it, may) => whole!(may.group(Read, &it.group_id));
    ConsumerGroupHeartbeatRequest(it, may) => showing(
        whole!(subscribe(may, &it.group_id, it.subscribed_topic_names.iter().flatten())),
        // A pattern may match any topic.
        |may, response| if let Some(assignment) = &mut response.assignment {
            assignment.topic_partitions.retain(|topic| may.see_id("", topic.topic_id));
        },
    );
    ShareGroupHeartbeatRequest(it, may) =>
        whole!(subscribe(may, &it.group_id, it.subscribed_topic_names.iter().flatten()));
    StreamsGroupHeartbeatRequest(it, may) => whole!(run_topology(may, &it.group_id, it.topology.as_ref()));
    StreamsGroupTopologyDescriptionUpdateRequest(it, may) => whole!(may.group(Read, &it.group_id));

    ListGroupsRequest(_, _) => showing(Ok(None), |may, response: &mut Self::Response| {
        if !may.has(Describe, Resource::CLUSTER) {
            response.groups.retain(|group| may.has(Describe, Resource::group(&group.group_id)));
        }
    });
    DescribeGroupsRequest(it, may) => describe!(it.groups, may, |group| std::iter::empty());
    ConsumerGroupDescribeRequest(it, may) => describe!(it.group_ids, may, |group| {
        let assignments = group.members.iter().flat_map(|it| [&it.assignment, &it.target_assignment]);
        assignments.flat_map(|it| &it.topic_partitions).map(|topic| &topic.topic_name)
    });
    ShareGroupDescribeRequest(it, may) => describe!(it.group_ids, may, |group| {
        group.members.iter().flat_map(|it| &it.assignment.topic_partitions).map(|topic| &topic.topic_name)
    });
    StreamsGroupDescribeRequest(it, may) => describe!(it.group_ids, may, |group| {
        group.topology.iter().flat_map(|it| it.subtopologies.iter().flatten()).flat_map(|part| {
            let internal = part.state_changelog_topics.iter().chain(&part.repartition_source_topics);
            internal.map(|topic| &topic.name).chain(&part.source_topics).chain(&part.repartition_sink_topics)
        })
    });
    DeleteGroupsRequest(it, may) =>
        each!(it.groups_names => results, |name| may.group(Delete, name), refusal!(named group_id));

    OffsetCommitRequest(it, may) => each!(
        after may.group(Read, &it.group_id),
        it.topics => topics,
        |topic| may.read_filtered(&topic.name, topic.topic_id).map(drop),
        refusal!([name, topic_id], partitions.partition_index => partitions.partition_index)
    );
    OffsetDeleteRequest(it, may) => whole!(may.group(Delete, &it.group_id)).and_then(|_| each!(
        it.topics => topics,
        |topic| may.topic(Read, &topic.name),
        refusal!([name], partitions.partition_index => partitions.partition_index)
    ));
    OffsetFetchRequest(it, may) => {
        if may.version >= 8 {
            return fetch_offsets_of_groups(it, may);
        }
        let group = may.group(Describe, &it.group_id);
        // Version 1 has errors only for partitions.
        whole!(if may.version >= 2 { group } else { Ok(()) })?;
        let verdict = each!(
            after group,
            (*it.topics.as_mut().unwrap_or(&mut Vec::new())) => topics,
            |topic| may.topic(Describe, &topic.name),
            refusal!([name], partition_indexes => partitions.partition_index { committed_offset: -1 })
        );
        showing(verdict, |may, response| response.topics.retain(|topic| may.see(&topic.name)))
    };
}

/// Checks that a member may read from `group`, and may describe each topic that it subscribes to.
fn subscribe<'a>(may: &Rights, group: &str, mut topics: impl Iterator<Item = &'a Str>) -> Allowed {
    may.group(Read, group).and_then(|()| topics.try_for_each(|topic| may.topic(Describe, topic)))
}

/// Checks that a streams member may use the group and its topology's topics. It also needs `Create` for missing internal topics,
/// because the broker creates them on its behalf.
fn run_topology(may: &Rights, group: &str, topology: Option<&Topology>) -> Allowed {
    let parts = topology.iter().flat_map(|it| &it.subtopologies);
    let internal = parts
        .clone()
        .flat_map(|it| it.state_changelog_topics.iter().chain(&it.repartition_source_topics));
    let internal = internal.map(|topic| &topic.name);
    let others = parts.flat_map(|it| it.source_topics.iter().chain(&it.repartition_sink_topics));
    subscribe(may, group, others.chain(internal.clone()))?;
    let image = may.broker().image();
    internal.filter(|name| image.topic(name).is_none()).try_for_each(|name| may.create(name))
}

/// The row for OffsetFetch from version 8: removes denied groups and topics from the request, and adds their refusals to the
/// response.
fn fetch_offsets_of_groups(
    request: &mut OffsetFetchRequest,
    may: &Rights,
) -> Verdict<OffsetFetchResponse> {
    let verdict = sift(
        &mut request.groups,
        |response: &mut OffsetFetchResponse| &mut response.groups,
        |group| may.group(Describe, &group.group_id),
        refusal!([group_id]),
    );
    let refused: Vec<Vec<OffsetFetchResponseTopics>> = Vec::from_iter(request.groups.iter_mut().map(|group| {
        take_denied::<_, OffsetFetchResponseTopics>(
            group.topics.as_mut().unwrap_or(&mut Vec::new()),
            |topic| may.topic_or_id(Describe, &topic.name, topic.topic_id),
            refusal!([name, topic_id], partition_indexes => partitions.partition_index { committed_offset: -1 }),
        )
    }));
    showing(verdict, move |may, response| {
        for (group, refused) in response.groups.iter_mut().zip(&refused) {
            group.topics.retain(|topic| may.see_id(&topic.name, topic.topic_id));
            group.topics.extend_from_slice(refused);
        }
    })
}
