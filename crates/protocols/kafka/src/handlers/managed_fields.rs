//! What the handlers of consumer, share and streams groups have in common.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::limits::OWNED_UNITS_MAX;
use broker::groups::managed::{
    AssignmentUnit, AssignmentUnits, DetailedGroupError, GroupType, Heartbeat,
    ManagedGroupDescription, UnitSource,
};
use broker::groups::{GroupReply, GroupRequest};
use broker::{Broker, Image, TopicId};
use uuid::Uuid;
use wire::Str;

use super::group_fields::to_wire_str;
use crate::request_context::RequestContext;

/// Builds a heartbeat for the coordinator with the fields that consumer, share and streams groups
/// have in common.
pub(super) fn base_heartbeat(
    context: &RequestContext,
    kind: GroupType,
    group: &str,
    member: &str,
    epoch: i32,
) -> Heartbeat {
    Heartbeat {
        kind,
        group_id: group.to_owned(),
        member_id: member.into(),
        epoch,
        client_id: context.client_id.as_deref().unwrap_or_default().into(),
        client_host: format!("/{}", context.peer_address.ip()).into(),
        ..Heartbeat::default()
    }
}

/// Copies a name of a request.
pub(super) fn to_arc_str(name: &Str) -> Arc<str> {
    name.as_str().into()
}

pub(super) fn to_arc_strs(names: &[Str]) -> Vec<Arc<str>> {
    names.iter().map(to_arc_str).collect()
}

/// Collects the partitions or tasks that a member says it owns. Stops one above the limit, because
/// each takes far more memory here than on the wire.
pub(super) fn collect_owned(units: impl Iterator<Item = AssignmentUnit>) -> AssignmentUnits {
    units.take(OWNED_UNITS_MAX + 1).collect()
}

/// Names for a response.
pub(super) fn to_wire_strs(names: &[Arc<str>]) -> Vec<Str> {
    names.iter().map(|name| to_wire_str(name)).collect()
}

pub(super) fn to_millis(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// The partitions of an assignment by topic.
pub(super) fn partitions_by_topic_id(
    units: &AssignmentUnits,
) -> impl Iterator<Item = (Uuid, Vec<i32>)> {
    let sources = AssignmentUnit::group_by_source(units).into_iter();
    sources.filter_map(|(source, partitions)| Some((Uuid::from_bytes(source.topic()?), partitions)))
}

/// The partitions of an assignment by topic, with each topic's name. Leaves out deleted topics.
pub(super) fn partitions_by_topic(
    image: &Image,
    assignment: &AssignmentUnits,
) -> impl Iterator<Item = (Uuid, Str, Vec<i32>)> {
    partitions_by_topic_id(assignment).filter_map(|(id, partitions)| {
        Some((
            id,
            to_wire_str(&image.topic_by_id(TopicId(id))?.name),
            partitions,
        ))
    })
}

/// Splits a streams assignment into its active and its standby tasks. `to_task_ids` converts a
/// subtopology id and its partitions.
pub(super) fn split_active_and_standby<T>(
    assignment: &AssignmentUnits,
    to_task_ids: fn(Str, Vec<i32>) -> T,
) -> (Vec<T>, Vec<T>) {
    let mut active = Vec::new();
    let mut standby = Vec::new();
    for (source, partitions) in AssignmentUnit::group_by_source(assignment) {
        match source {
            UnitSource::Active(id) => active.push(to_task_ids(to_wire_str(id), partitions)),
            UnitSource::Standby(id) => standby.push(to_task_ids(to_wire_str(id), partitions)),
            UnitSource::Topic(_) => {}
        }
    }
    (active, standby)
}

/// Asks the coordinator to describe consumer, share or streams groups. A repeated id is described
/// once, so that a small request cannot ask for a huge response.
pub(super) fn describe_groups(
    broker: &Broker,
    kind: GroupType,
    ids: &[Str],
) -> impl Future<Output = Vec<(Str, Result<ManagedGroupDescription, DetailedGroupError>)>> + use<> {
    let mut seen = HashSet::new();
    let ids: Vec<Str> = ids
        .iter()
        .filter(|id| seen.insert(id.as_str()))
        .map(Str::deep_copy)
        .collect();
    let groups = broker.groups().clone();
    async move {
        let mut described = Vec::with_capacity(ids.len());
        for id in ids {
            match groups
                .request(GroupRequest::DescribeManaged {
                    group_id: id.to_string(),
                    kind,
                })
                .await
            {
                GroupReply::DescribeManaged(outcome) => described.push((id, outcome)),
                other => unreachable!("a describe was answered with {other:?}"),
            }
        }
        described
    }
}

/// A response, or one of its groups, that has only an error.
macro_rules! error_response_of {
    ($message:ident, $rejection:expr $(, $field:ident)?) => {
        $message {
            error_code: $rejection.error.error_code().number(),
            error_message: Some($rejection.message.into()),
            $($field,)?
            ..$message::default()
        }
    };
}
pub(super) use error_response_of;

/// The `DescribedGroup` of the calling handler. The three APIs have a type each, with these fields
/// in common.
macro_rules! described_group {
    ($id:ident, $outcome:expr, $operations:expr, |$group:ident| { $($rest:tt)+ }) => {
        match $outcome {
            Ok($group) => DescribedGroup {
                $id,
                group_state: $group.state.as_str().into(),
                group_epoch: $group.epoch,
                assignment_epoch: $group.target_epoch,
                authorized_operations: super::permissions::group($operations),
                $($rest)+
                ..DescribedGroup::default()
            },
            Err(rejection) => super::managed_fields::error_response_of!(DescribedGroup, rejection, $id),
        }
    };
}
pub(super) use described_group;
