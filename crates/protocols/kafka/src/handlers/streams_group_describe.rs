//! StreamsGroupDescribe (89), versions 0 to 1: state, topology and members of streams groups
//! (KIP-1071).
//!
//! Gap: the description of the processors (KIP-1331) is never stored, as in a Kafka without a
//! plugin for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::groups::managed::{
    self, AssignmentUnits, GroupType, InternalTopic, MemberDescription, TaskOffsets,
};
use wire::messages::streams_group_describe::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};

use super::group_fields::to_wire_str;
use super::managed_fields::{
    describe_groups, described_group, split_active_and_standby, to_wire_strs,
};
use super::permissions::AuthorizedOperations;
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Values of `topology_description_status`.
const NOT_REQUESTED: i8 = 0;
const NOT_STORED: i8 = 1;

/// Describes each requested streams group, with its topology and its members.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: StreamsGroupDescribeRequest,
) -> Reply {
    let outcomes = describe_groups(&server.broker, GroupType::Streams, &request.group_ids);
    let operations = AuthorizedOperations::from_flag(request.include_authorized_operations);
    let status = if request.include_topology_description {
        NOT_STORED
    } else {
        NOT_REQUESTED
    };
    Reply::later(async move {
        let groups = outcomes.await.into_iter().map(|(group_id, outcome)| {
            described_group!(group_id, outcome, operations, |group| {
                topology: Some(to_response_topology(&group.topology)),
                members: group.members.iter().map(to_response_member).collect(),
                topology_description_status: status,
                assignor_name: Some(to_wire_str(group.assignor)),
            })
        });
        context.encode_response(&StreamsGroupDescribeResponse {
            throttle_time_ms: 0,
            groups: groups.collect(),
        })
    })
}

/// Converts the coordinator's topology of a group for the response.
fn to_response_topology(topology: &managed::Topology) -> Topology {
    let topic = |topic: &InternalTopic| TopicInfo {
        name: to_wire_str(&topic.name),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: to_key_values(&topic.configs),
    };
    let subtopologies = topology
        .subtopologies
        .iter()
        .map(|subtopology| Subtopology {
            subtopology_id: to_wire_str(&subtopology.id),
            source_topics: to_wire_strs(&subtopology.sources),
            repartition_sink_topics: to_wire_strs(&subtopology.repartition_sinks),
            state_changelog_topics: subtopology.changelogs.iter().map(topic).collect(),
            repartition_source_topics: subtopology.repartition_sources.iter().map(topic).collect(),
        });
    Topology {
        epoch: topology.epoch,
        subtopologies: Some(subtopologies.collect()),
    }
}

/// Converts a member's description for the response.
fn to_response_member(member: &MemberDescription) -> Member {
    let profile = &member.profile;
    let process = &member.profile.process;
    let endpoint = process.endpoint.as_ref();
    Member {
        member_id: to_wire_str(&member.id),
        member_epoch: member.epoch,
        instance_id: profile.instance_id.as_deref().map(to_wire_str),
        rack_id: profile.rack_id.as_deref().map(to_wire_str),
        client_id: to_wire_str(&profile.client_id),
        client_host: to_wire_str(&profile.client_host),
        topology_epoch: process.topology_epoch,
        process_id: to_wire_str(&process.id),
        user_endpoint: endpoint.map(|address| Endpoint {
            host: to_wire_str(&address.host),
            port: address.port,
        }),
        client_tags: to_key_values(&process.tags),
        task_offsets: to_task_offsets(&member.task_offsets),
        task_end_offsets: to_task_offsets(&member.task_end_offsets),
        assignment: to_response_assignment(&member.assigned),
        target_assignment: to_response_assignment(&member.target),
        is_classic: false,
    }
}

fn to_key_values(pairs: &BTreeMap<Arc<str>, Arc<str>>) -> Vec<KeyValue> {
    pairs
        .iter()
        .map(|(key, value)| KeyValue {
            key: to_wire_str(key),
            value: to_wire_str(value),
        })
        .collect()
}

fn to_task_offsets(offsets: &TaskOffsets) -> Vec<TaskOffset> {
    let task_offsets = offsets.iter().filter_map(|(task, offset)| {
        let subtopology_id = to_wire_str(task.source.subtopology()?);
        Some(TaskOffset {
            subtopology_id,
            partition: task.partition,
            offset: *offset,
        })
    });
    task_offsets.collect()
}

/// Converts a streams member's assignment to its active and standby tasks. Walser assigns no
/// warm-up tasks.
fn to_response_assignment(units: &AssignmentUnits) -> Assignment {
    let (active_tasks, standby_tasks) =
        split_active_and_standby(units, |subtopology_id, partitions| TaskIds {
            subtopology_id,
            partitions,
        });
    Assignment {
        active_tasks,
        standby_tasks,
        warmup_tasks: Vec::new(),
    }
}
