//! Fetches the offsets of a group.

use std::collections::BTreeMap;

use client::{Admin, GroupKind, TopicPartition};

use insight::request::InsightRequest;

use crate::cli::connection::ConnectionArgs;
use crate::failure::Failure;
use crate::verbs::recover::NodeClient;

const POSITIONS_PER_REQUEST: usize = 1_000;

/// The offset of a group in one partition.
#[derive(Clone, Copy)]
pub(super) struct GroupPosition {
    pub(super) offset: i64,
    /// `None` unless the broker has reported the lag.
    pub(super) lag: Option<i64>,
}

/// The position of a group in each partition.
pub(super) type GroupPositions = BTreeMap<TopicPartition, GroupPosition>;

/// Fetches the committed offsets of the group `name`. For a share group, these are its start
/// offsets, with their lags.
pub(super) async fn fetch_group_offsets(
    admin: &Admin,
    name: &str,
    kind: GroupKind,
) -> Result<GroupPositions, Failure> {
    if kind == GroupKind::Share {
        let offsets = admin.share_offsets(name).await?.into_iter();
        return Ok(offsets
            .map(|share| {
                (
                    share.topic_partition,
                    GroupPosition {
                        offset: share.start_offset.0,
                        lag: share.lag,
                    },
                )
            })
            .collect());
    }
    let offsets = admin.group_offsets(name, None).await?.into_iter();
    Ok(offsets
        .map(|committed| {
            (
                committed.topic_partition,
                GroupPosition {
                    offset: committed.offset.0,
                    lag: None,
                },
            )
        })
        .collect())
}

/// Replaces a "not found" failure by one that says that the group `name` does not exist. Other
/// failures stay.
pub(super) fn explain_unknown_group(name: &str, failure: Failure) -> Failure {
    match failure.kind {
        crate::failure::FailureKind::NotFound => Failure::not_found(format!(
            "there is no group '{name}'; 'walser group list' lists the existing ones"
        )),
        _ => failure,
    }
}

/// Lowers each lag to the number of messages that a consumer would actually get. Transaction
/// markers and hidden records have offsets too, so the difference of offsets is too high. Only
/// Walser can count this, and with another broker the lags stay as they are.
pub(super) async fn refine_lags<'a>(
    connection: &ConnectionArgs,
    groups: impl Iterator<Item = &'a mut GroupPositions>,
) {
    let mut positions = Vec::from_iter(groups.flatten());
    let Ok(node) = NodeClient::connect(connection).await else {
        return;
    };
    for chunk in positions.chunks_mut(POSITIONS_PER_REQUEST) {
        let offsets = chunk.iter().map(|(topic_partition, position)| {
            (
                topic_partition.topic.to_string(),
                topic_partition.partition,
                position.offset,
            )
        });
        // Without a response, the lags stay those of the offsets.
        let counts = node
            .call_admin_if_walser(InsightRequest::Lags(offsets.collect()))
            .await;
        let counts: Vec<Option<i64>> = counts.ok().flatten().unwrap_or_default();
        for ((_, position), count) in chunk.iter_mut().zip(counts) {
            position.lag = position.lag.into_iter().chain(count).min();
        }
    }
}
