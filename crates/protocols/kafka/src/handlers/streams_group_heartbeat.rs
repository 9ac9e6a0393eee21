//! StreamsGroupHeartbeat (88), versions 0 to 1: joins, stays in or leaves a streams group (KIP-1071).
//!
//! Gaps: no warm-up tasks are assigned, and client tags do not affect where standby tasks go.
//! Source topics by regular expression are refused, as in Kafka.

use std::collections::BTreeMap;
use std::sync::Arc;

use broker::groups::GroupError;
use broker::groups::managed::{
    self, Copartition, EndpointPartitions, Heartbeat, HeartbeatReply, InternalTopic, Kind, Refused,
    Source, StreamsHeartbeat, TaskOffsets, Unit, Units,
};
use wire::messages::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, KeyValue, Status, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse, TaskIds, TaskOffset, TopicInfo, TopicPartition, Topology,
};

use super::group_fields::text;
use super::managed_fields::{copies, copy, heartbeat, ms, refusal, reported, tasks};
use crate::answer::Reply;
use crate::call::Call;
use crate::errors::HasErrorCode;
use crate::shared::Shared;

/// Passes the heartbeat of a streams group's member to its coordinator, and answers with the outcome and the group's settings.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: StreamsGroupHeartbeatRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let member_id = request.member_id.detach();
    let settings = broker.member().group_settings(&request.group_id);
    let heartbeat = translated(&call, &request).map(Box::new);
    Reply::later(async move {
        let outcome = async { broker.drivers().group_heartbeat(heartbeat?).await };
        call.answer(&match outcome.await {
            Ok(accepted) => StreamsGroupHeartbeatResponse {
                member_id,
                task_offset_interval_ms: ms(settings.tasks.task_offset_interval),
                acceptable_recovery_lag: settings.tasks.acceptable_recovery_lag,
                ..response(accepted)
            },
            Err(refused) => refusal!(StreamsGroupHeartbeatResponse, refused),
        })
    })
}

/// Converts the request into the coordinator's heartbeat, with copies of its fields.
fn translated(call: &Call, request: &StreamsGroupHeartbeatRequest) -> Result<Heartbeat, Refused> {
    let endpoint = request.user_endpoint.as_ref();
    Ok(Heartbeat {
        instance_id: request.instance_id.as_ref().map(copy),
        rack_id: request.rack_id.as_ref().map(copy),
        rebalance_timeout_ms: Some(request.rebalance_timeout_ms).filter(|ms| *ms >= 0),
        owned: owned(request)?,
        streams: StreamsHeartbeat {
            topology: request.topology.as_ref().map(topology),
            process_id: request.process_id.as_ref().map(copy),
            endpoint: endpoint.map(|at| managed::Endpoint { host: copy(&at.host), port: at.port }),
            tags: request.client_tags.as_deref().map(pairs),
            task_offsets: request.task_offsets.as_deref().map(offsets),
            task_end_offsets: request.task_end_offsets.as_deref().map(offsets),
            endpoints_epoch: request.endpoint_information_epoch,
            shutdown: request.shutdown_application,
        },
        ..heartbeat(
            call,
            Kind::Streams,
            &request.group_id,
            &request.member_id,
            request.member_epoch,
        )
    })
}

/// The tasks that the member says it runs; `None` if they have not changed. Warm-up tasks count as standby tasks.
fn owned(request: &StreamsGroupHeartbeatRequest) -> Result<Option<Units>, Refused> {
    fn units(tasks: &[TaskIds], role: fn(Arc<str>) -> Source) -> impl Iterator<Item = Unit> {
        tasks
            .iter()
            .flat_map(move |ids| role(copy(&ids.subtopology_id)).units(ids.partitions.clone()))
    }
    match (&request.active_tasks, &request.standby_tasks, &request.warmup_tasks) {
        (None, None, None) => Ok(None),
        (Some(active), Some(standby), Some(warmup)) => {
            let passive = units(standby, Source::Standby).chain(units(warmup, Source::Standby));
            Ok(Some(reported(units(active, Source::Active).chain(passive))))
        }
        _ => Err(GroupError::InvalidRequest.because("send all three lists of tasks, or none")),
    }
}

/// Converts the topology in a request to the coordinator's form.
fn topology(topology: &Topology) -> managed::Topology {
    let topic = |topic: &TopicInfo| InternalTopic {
        name: copy(&topic.name),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        configs: pairs(&topic.topic_configs),
    };
    let subtopologies = topology.subtopologies.iter().map(|sub| {
        let joins = sub.copartition_groups.iter().cloned().map(|join| Copartition {
            sources: join.source_topics,
            source_regexes: join.source_topic_regex,
            repartition_sources: join.repartition_source_topics,
        });
        managed::Subtopology {
            id: copy(&sub.subtopology_id),
            sources: copies(&sub.source_topics),
            source_regexes: copies(&sub.source_topic_regex),
            changelogs: sub.state_changelog_topics.iter().map(topic).collect(),
            repartition_sinks: copies(&sub.repartition_sink_topics),
            repartition_sources: sub.repartition_source_topics.iter().map(topic).collect(),
            copartitions: joins.collect(),
        }
    });
    managed::Topology { epoch: topology.epoch, subtopologies: subtopologies.collect() }
}

fn pairs(pairs: &[KeyValue]) -> BTreeMap<Arc<str>, Arc<str>> {
    pairs.iter().map(|pair| (copy(&pair.key), copy(&pair.value))).collect()
}

fn offsets(offsets: &[TaskOffset]) -> TaskOffsets {
    let task = |at: &TaskOffset| Unit {
        source: Source::Active(copy(&at.subtopology_id)),
        partition: at.partition,
    };
    offsets.iter().map(|at| (task(at), at.offset)).collect()
}

/// The response to an accepted heartbeat, without the member's id and the group's settings. It never has warm-up tasks.
fn response(accepted: HeartbeatReply) -> StreamsGroupHeartbeatResponse {
    let ids = |subtopology_id, partitions| TaskIds { subtopology_id, partitions };
    let (active_tasks, standby_tasks) = accepted.assignment.map(|units| tasks(&units, ids)).unzip();
    let streams = accepted.streams;
    let statuses = streams
        .statuses
        .into_iter()
        .map(|(status, detail)| Status { status_code: status as i8, status_detail: detail.into() });
    StreamsGroupHeartbeatResponse {
        member_epoch: accepted.epoch,
        heartbeat_interval_ms: ms(accepted.interval),
        status: Some(statuses.collect()),
        warmup_tasks: active_tasks.is_some().then(Vec::new),
        active_tasks,
        standby_tasks,
        endpoint_information_epoch: streams.endpoints_epoch,
        partitions_by_user_endpoint: streams
            .endpoints
            .map(|all| all.iter().map(endpoint).collect()),
        ..StreamsGroupHeartbeatResponse::default()
    }
}

fn endpoint(member: &EndpointPartitions) -> EndpointToPartitions {
    let topic = |(topic, partitions): &(Arc<str>, Vec<i32>)| TopicPartition {
        topic: text(topic),
        partitions: partitions.clone(),
    };
    EndpointToPartitions {
        user_endpoint: Endpoint { host: text(&member.endpoint.host), port: member.endpoint.port },
        active_partitions: member.active.iter().map(topic).collect(),
        standby_partitions: member.standby.iter().map(topic).collect(),
    }
}
