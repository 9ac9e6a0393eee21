//! What the handlers of consumer, share and streams groups have in common.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use broker::groups::limits::OWNED_UNITS_MAX;
use broker::groups::managed::{Description, Heartbeat, Kind, Refused, Source, Unit, Units};
use broker::groups::{GroupReply, GroupRequest};
use broker::{Broker, Image, TopicId};
use uuid::Uuid;
use wire::Str;

use super::group_fields::text;
use crate::call::Call;

/// The fields that every heartbeat has.
pub(super) fn heartbeat(
    call: &Call,
    kind: Kind,
    group: &str,
    member: &str,
    epoch: i32,
) -> Heartbeat {
    Heartbeat {
        kind,
        group_id: group.to_owned(),
        member_id: member.into(),
        epoch,
        client_id: call.client_id.as_deref().unwrap_or_default().into(),
        client_host: format!("/{}", call.peer.ip()).into(),
        ..Heartbeat::default()
    }
}

/// Copies a name of a request.
pub(super) fn copy(name: &Str) -> Arc<str> {
    name.as_str().into()
}

pub(super) fn copies(names: &[Str]) -> Vec<Arc<str>> {
    names.iter().map(copy).collect()
}

/// Collects the units that a member says it owns. Stops one above the limit, because a unit takes far more memory here than on
/// the wire.
pub(super) fn reported(units: impl Iterator<Item = Unit>) -> Units {
    units.take(OWNED_UNITS_MAX + 1).collect()
}

/// Names for a response.
pub(super) fn texts(names: &[Arc<str>]) -> Vec<Str> {
    names.iter().map(|name| text(name)).collect()
}

pub(super) fn ms(time: Duration) -> i32 {
    i32::try_from(time.as_millis()).unwrap_or(i32::MAX)
}

/// The partitions of an assignment by topic.
pub(super) fn topics(units: &Units) -> impl Iterator<Item = (Uuid, Vec<i32>)> {
    let sources = Unit::by_source(units).into_iter();
    sources.filter_map(|(source, numbers)| Some((Uuid::from_bytes(source.topic()?), numbers)))
}

/// The partitions of an assignment by topic, with each topic's name. Leaves out deleted topics.
pub(super) fn named_topics(
    image: &Image,
    units: &Units,
) -> impl Iterator<Item = (Uuid, Str, Vec<i32>)> {
    topics(units).filter_map(|(id, numbers)| {
        Some((id, text(&image.topic_by_id(TopicId(id))?.name), numbers))
    })
}

/// The active and the standby tasks of an assignment, by subtopology.
pub(super) fn tasks<T>(units: &Units, show: fn(Str, Vec<i32>) -> T) -> (Vec<T>, Vec<T>) {
    let mut active = Vec::new();
    let mut standby = Vec::new();
    for (source, partitions) in Unit::by_source(units) {
        match source {
            Source::Active(id) => active.push(show(text(id), partitions)),
            Source::Standby(id) => standby.push(show(text(id), partitions)),
            Source::Topic(_) => {}
        }
    }
    (active, standby)
}

/// Describes each group once, so that a small request cannot ask for a huge response.
pub(super) fn describe(
    broker: &Broker,
    kind: Kind,
    ids: &[Str],
) -> impl Future<Output = Vec<(Str, Result<Description, Refused>)>> + use<> {
    let mut seen = HashSet::new();
    let ids: Vec<Str> = ids.iter().filter(|id| seen.insert(id.as_str())).map(Str::detach).collect();
    let groups = broker.groups().clone();
    async move {
        let mut described = Vec::with_capacity(ids.len());
        for id in ids {
            match groups
                .request(GroupRequest::DescribeManaged { group_id: id.to_string(), kind })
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
macro_rules! refusal {
    ($message:ident, $refused:expr $(, $field:ident)?) => {
        $message {
            error_code: $refused.error.code().number(),
            error_message: Some($refused.message.into()),
            $($field,)?
            ..$message::default()
        }
    };
}
pub(super) use refusal;

/// The `DescribedGroup` of the calling handler. The three APIs have a type each, with these fields in common.
macro_rules! described {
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
            Err(refused) => super::managed_fields::refusal!(DescribedGroup, refused, $id),
        }
    };
}
pub(super) use described;
