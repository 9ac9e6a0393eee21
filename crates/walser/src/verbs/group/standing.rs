//! Fetches the offsets of a group.

use std::collections::BTreeMap;

use client::{Admin, GroupKind, TopicPartition};

use crate::failure::Failure;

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
