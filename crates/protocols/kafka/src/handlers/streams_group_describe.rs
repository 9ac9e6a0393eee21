//! StreamsGroupDescribe (89), versions 0 to 1: state, topology and members of streams groups (KIP-1071).
//!
//! Gap: the description of the processors (KIP-1331) is never stored, as in a Kafka without a plugin for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::groups::managed::{self, InternalTopic, Kind, MemberDescription, TaskOffsets, Units};
use wire::messages::streams_group_describe::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};

use super::group_fields::text;
use super::managed_fields::{describe, described, tasks, texts};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Values of `topology_description_status`.
const NOT_REQUESTED: i8 = 0;
const NOT_STORED: i8 = 1;

/// Describes each requested streams group, with its topology and its members.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: StreamsGroupDescribeRequest,
) -> Reply {
    let outcomes = describe(&shared.broker, Kind::Streams, &request.group_ids);
    let operations = request.include_authorized_operations;
    let status = if request.include_topology_description { NOT_STORED } else { NOT_REQUESTED };
    Reply::later(async move {
        let groups = outcomes.await.into_iter().map(|(group_id, outcome)| {
            described!(group_id, outcome, operations, |group| {
                topology: Some(topology(&group.topology)),
                members: group.members.iter().map(member).collect(),
                topology_description_status: status,
                assignor_name: Some(text(group.assignor)),
            })
        });
        call.answer(&StreamsGroupDescribeResponse { throttle_time_ms: 0, groups: groups.collect() })
    })
}

/// Converts the coordinator's topology of a group for the response.
fn topology(topology: &managed::Topology) -> Topology {
    let topic = |topic: &InternalTopic| TopicInfo {
        name: text(&topic.name),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: pairs(&topic.configs),
    };
    let subtopologies = topology.subtopologies.iter().map(|sub| Subtopology {
        subtopology_id: text(&sub.id),
        source_topics: texts(&sub.sources),
        repartition_sink_topics: texts(&sub.repartition_sinks),
        state_changelog_topics: sub.changelogs.iter().map(topic).collect(),
        repartition_source_topics: sub.repartition_sources.iter().map(topic).collect(),
    });
    Topology { epoch: topology.epoch, subtopologies: Some(subtopologies.collect()) }
}

/// Converts a member's description for the response.
fn member(member: &MemberDescription) -> Member {
    let profile = &member.profile;
    let process = &member.profile.process;
    let endpoint = process.endpoint.as_ref();
    Member {
        member_id: text(&member.id),
        member_epoch: member.epoch,
        instance_id: profile.instance_id.as_deref().map(text),
        rack_id: profile.rack_id.as_deref().map(text),
        client_id: text(&profile.client_id),
        client_host: text(&profile.client_host),
        topology_epoch: process.topology_epoch,
        process_id: text(&process.id),
        user_endpoint: endpoint.map(|at| Endpoint { host: text(&at.host), port: at.port }),
        client_tags: pairs(&process.tags),
        task_offsets: offsets(&member.task_offsets),
        task_end_offsets: offsets(&member.task_end_offsets),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(&member.target),
        is_classic: false,
    }
}

fn pairs(pairs: &BTreeMap<Arc<str>, Arc<str>>) -> Vec<KeyValue> {
    pairs.iter().map(|(key, value)| KeyValue { key: text(key), value: text(value) }).collect()
}

fn offsets(offsets: &TaskOffsets) -> Vec<TaskOffset> {
    let shown = offsets.iter().filter_map(|(task, offset)| {
        let subtopology_id = text(task.source.subtopology()?);
        Some(TaskOffset { subtopology_id, partition: task.partition, offset: *offset })
    });
    shown.collect()
}

fn assignment(units: &Units) -> Assignment {
    let (active_tasks, standby_tasks) =
        tasks(units, |subtopology_id, partitions| TaskIds { subtopology_id, partitions });
    Assignment { active_tasks, standby_tasks, warmup_tasks: Vec::new() }
}
