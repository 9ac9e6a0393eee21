//! Fetches the offsets of a group.

use std::collections::BTreeMap;

use client::{Admin, GroupKind, TopicPartition};

use insight::request::InsightRequest;

use crate::cli::remote::Remote;
use crate::failure::Failure;
use crate::verbs::recover::Node;

const CURSORS_PER_REQUEST: usize = 1_000;

/// The offset of a group in each partition, and its lag if the broker reports that.
pub(super) type OffsetsAndLags = BTreeMap<TopicPartition, (i64, Option<i64>)>;

/// Fetches the committed offsets of the group `name`. For a share group, these are its start offsets, with their lags.
pub(super) async fn standing(
    admin: &Admin,
    name: &str,
    kind: GroupKind,
) -> Result<OffsetsAndLags, Failure> {
    if kind == GroupKind::Share {
        let offsets = admin.share_offsets(name).await?.into_iter();
        return Ok(offsets.map(|it| (it.place, (it.start.0, it.lag))).collect());
    }
    let offsets = admin.group_offsets(name, None).await?.into_iter();
    Ok(offsets.map(|it| (it.place, (it.offset.0, None))).collect())
}

/// Replaces a "not found" failure by one that says that the group `name` does not exist. Other failures stay.
pub(super) fn unknown(name: &str, failure: Failure) -> Failure {
    match failure.meaning {
        crate::failure::ExitMeaning::NotFound => Failure::not_found(format!(
            "there is no group '{name}'; 'walser group list' lists the existing ones"
        )),
        _ => failure,
    }
}

/// Lowers the lags to the messages that consumers would get, which only Walser can count. Markers and hidden records have offsets too.
pub(super) async fn count_in_messages<'a>(
    remote: &Remote,
    all: impl Iterator<Item = &'a mut OffsetsAndLags>,
) {
    let mut positions = Vec::from_iter(all.flatten());
    let Ok(node) = Node::reach(remote).await else { return };
    for some in positions.chunks_mut(CURSORS_PER_REQUEST) {
        let cursors = some
            .iter()
            .map(|(place, (offset, _))| (place.topic.to_string(), place.partition, *offset));
        // Without an answer, the lags stay those of the offsets.
        let counts = node.administer_if_walser(InsightRequest::Lags(cursors.collect())).await;
        let counts: Vec<Option<i64>> = counts.ok().flatten().unwrap_or_default();
        for ((_, (_, lag)), count) in some.iter_mut().zip(counts) {
            *lag = lag.iter().copied().chain(count).min();
        }
    }
}
