//! StreamsGroupHeartbeat (88), versions 0 to 1: joins, stays in or leaves a streams group
//! (KIP-1071).
//!
//! Gaps: no warm-up tasks are assigned, and client tags do not affect where standby tasks go.
//! Source topics by regular expression are rejected, as in Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::groups::GroupError;
use broker::groups::managed::{
    self, AssignmentUnit, AssignmentUnits, Copartition, DetailedGroupError, EndpointPartitions,
    GroupType, Heartbeat, HeartbeatReply, InternalTopic, StreamsHeartbeat, TaskOffsets, UnitSource,
};
use wire::messages::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, KeyValue, Status, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse, TaskIds, TaskOffset, TopicInfo, TopicPartition, Topology,
};

use super::group_fields::to_wire_str;
use super::managed_fields::{
    base_heartbeat, collect_owned, error_response_of, split_active_and_standby, to_arc_str,
    to_arc_strs, to_millis,
};
use crate::errors::HasErrorCode;
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Passes the heartbeat of a streams group's member to its coordinator, and responds with the
/// outcome and the group's configs.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: StreamsGroupHeartbeatRequest,
) -> Reply {
    let broker = server.broker.clone();
    let member_id = request.member_id.deep_copy();
    let settings = broker.local_node().group_settings(&request.group_id);
    let heartbeat = to_coordinator_heartbeat(&context, &request).map(Box::new);
    Reply::later(async move {
        let outcome = async { broker.drivers().group_heartbeat(heartbeat?).await };
        context.encode_response(&match outcome.await {
            Ok(accepted) => StreamsGroupHeartbeatResponse {
                member_id,
                task_offset_interval_ms: to_millis(settings.tasks.task_offset_interval),
                acceptable_recovery_lag: settings.tasks.acceptable_recovery_lag,
                ..success_response(accepted)
            },
            Err(rejection) => error_response_of!(StreamsGroupHeartbeatResponse, rejection),
        })
    })
}

/// Converts the request into the coordinator's heartbeat, with copies of its fields.
fn to_coordinator_heartbeat(
    context: &RequestContext,
    request: &StreamsGroupHeartbeatRequest,
) -> Result<Heartbeat, DetailedGroupError> {
    let endpoint = request.user_endpoint.as_ref();
    Ok(Heartbeat {
        instance_id: request.instance_id.as_ref().map(to_arc_str),
        rack_id: request.rack_id.as_ref().map(to_arc_str),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms >= 0),
        owned: owned_tasks(request)?,
        streams: StreamsHeartbeat {
            topology: request.topology.as_ref().map(to_coordinator_topology),
            process_id: request.process_id.as_ref().map(to_arc_str),
            endpoint: endpoint.map(|address| managed::Endpoint {
                host: to_arc_str(&address.host),
                port: address.port,
            }),
            tags: request.client_tags.as_deref().map(to_map),
            task_offsets: request.task_offsets.as_deref().map(to_task_offsets),
            task_end_offsets: request.task_end_offsets.as_deref().map(to_task_offsets),
            endpoints_epoch: request.endpoint_information_epoch,
            shutdown: request.shutdown_application,
        },
        ..base_heartbeat(
            context,
            GroupType::Streams,
            &request.group_id,
            &request.member_id,
            request.member_epoch,
        )
    })
}

/// The tasks that the member says it runs; `None` if they have not changed. Warm-up tasks count as
/// standby tasks.
fn owned_tasks(
    request: &StreamsGroupHeartbeatRequest,
) -> Result<Option<AssignmentUnits>, DetailedGroupError> {
    fn units(
        tasks: &[TaskIds],
        role: fn(Arc<str>) -> UnitSource,
    ) -> impl Iterator<Item = AssignmentUnit> {
        tasks.iter().flat_map(move |ids| {
            role(to_arc_str(&ids.subtopology_id)).units(ids.partitions.clone())
        })
    }
    match (
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ) {
        (None, None, None) => Ok(None),
        (Some(active), Some(standby), Some(warmup)) => {
            let passive =
                units(standby, UnitSource::Standby).chain(units(warmup, UnitSource::Standby));
            Ok(Some(collect_owned(
                units(active, UnitSource::Active).chain(passive),
            )))
        }
        _ => Err(GroupError::InvalidRequest.with_message("send all three lists of tasks, or none")),
    }
}

/// Converts the topology in a request to the coordinator's form.
fn to_coordinator_topology(topology: &Topology) -> managed::Topology {
    let topic = |topic: &TopicInfo| InternalTopic {
        name: to_arc_str(&topic.name),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: to_map(&topic.topic_configs),
    };
    let subtopologies = topology.subtopologies.iter().map(|subtopology| {
        let copartitions =
            subtopology
                .copartition_groups
                .iter()
                .cloned()
                .map(|group| Copartition {
                    sources: group.source_topics,
                    source_regexes: group.source_topic_regex,
                    repartition_sources: group.repartition_source_topics,
                });
        managed::Subtopology {
            id: to_arc_str(&subtopology.subtopology_id),
            sources: to_arc_strs(&subtopology.source_topics),
            source_regexes: to_arc_strs(&subtopology.source_topic_regex),
            changelogs: subtopology
                .state_changelog_topics
                .iter()
                .map(topic)
                .collect(),
            repartition_sinks: to_arc_strs(&subtopology.repartition_sink_topics),
            repartition_sources: subtopology
                .repartition_source_topics
                .iter()
                .map(topic)
                .collect(),
            copartitions: copartitions.collect(),
        }
    });
    managed::Topology {
        epoch: topology.epoch,
        subtopologies: subtopologies.collect(),
    }
}

fn to_map(pairs: &[KeyValue]) -> BTreeMap<Arc<str>, Arc<str>> {
    pairs
        .iter()
        .map(|pair| (to_arc_str(&pair.key), to_arc_str(&pair.value)))
        .collect()
}

fn to_task_offsets(offsets: &[TaskOffset]) -> TaskOffsets {
    let task = |task_offset: &TaskOffset| AssignmentUnit {
        source: UnitSource::Active(to_arc_str(&task_offset.subtopology_id)),
        partition: task_offset.partition,
    };
    offsets
        .iter()
        .map(|task_offset| (task(task_offset), task_offset.offset))
        .collect()
}

/// The response to an accepted heartbeat, without the member's id and the group's settings. It
/// never has warm-up tasks.
fn success_response(accepted: HeartbeatReply) -> StreamsGroupHeartbeatResponse {
    let ids = |subtopology_id, partitions| TaskIds {
        subtopology_id,
        partitions,
    };
    let (active_tasks, standby_tasks) = accepted
        .assignment
        .map(|units| split_active_and_standby(&units, ids))
        .unzip();
    let streams = accepted.streams;
    let statuses = streams.statuses.into_iter().map(|(status, detail)| Status {
        status_code: status as i8,
        status_detail: detail.into(),
    });
    StreamsGroupHeartbeatResponse {
        member_epoch: accepted.epoch,
        heartbeat_interval_ms: to_millis(accepted.interval),
        status: Some(statuses.collect()),
        warmup_tasks: active_tasks.is_some().then(Vec::new),
        active_tasks,
        standby_tasks,
        endpoint_information_epoch: streams.endpoints_epoch,
        partitions_by_user_endpoint: streams
            .endpoints
            .map(|members| members.iter().map(to_endpoint_partitions).collect()),
        ..StreamsGroupHeartbeatResponse::default()
    }
}

/// Converts the interactive-query endpoint of a streams member, with the partitions of its active
/// and standby tasks.
fn to_endpoint_partitions(member: &EndpointPartitions) -> EndpointToPartitions {
    let topic = |(topic, partitions): &(Arc<str>, Vec<i32>)| TopicPartition {
        topic: to_wire_str(topic),
        partitions: partitions.clone(),
    };
    EndpointToPartitions {
        user_endpoint: Endpoint {
            host: to_wire_str(&member.endpoint.host),
            port: member.endpoint.port,
        },
        active_partitions: member.active.iter().map(topic).collect(),
        standby_partitions: member.standby.iter().map(topic).collect(),
    }
}
