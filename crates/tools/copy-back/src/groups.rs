//! Commits the offsets of groups at the target.

use std::collections::{BTreeMap, HashMap};

use client::{Admin, ClientError, Cluster, CommittedOffset, OffsetRanges, TopicPartition};
use wire::ErrorCode;

use crate::error::CopyBackError;
use crate::offset_map::OffsetMap;

type OffsetMaps = BTreeMap<TopicPartition, OffsetMap>;

/// A group with offsets in the promoted topics.
pub(crate) struct GroupToCopy {
    pub(crate) id: String,
    is_share: bool,
    local_offsets: Vec<CommittedOffset>,
    target_offsets: Vec<CommittedOffset>,
    has_local_members: bool,
    has_target_members: bool,
}

/// Fetches, from both clusters, the offsets of each local group that has some in the promoted
/// partitions, the keys of `offset_maps`. Skips the groups that match a pattern in `excluded`.
pub(crate) async fn fetch_groups(
    local: &Cluster,
    target: &Cluster,
    offset_maps: &OffsetMaps,
    excluded: &[String],
) -> Result<Vec<GroupToCopy>, CopyBackError> {
    let local = Admin::new(local);
    let target = Admin::new(target);
    let excluded = Vec::from_iter(excluded.iter().map(|pattern| pattern.trim().to_owned()));

    let mut groups = Vec::new();
    for listing in local.list_groups_on_brokers(/* every_node */ true).await? {
        if mirror::matches(&excluded, &listing.id) {
            continue;
        }

        let is_share = listing.is_share();
        let fetch_group = async {
            let mut local_offsets =
                mirror::fetch_group_offsets(&local, &listing.id, is_share).await?;
            local_offsets.retain(|committed| offset_maps.contains_key(&committed.topic_partition));
            if local_offsets.is_empty() {
                return Ok(None);
            }

            Ok::<_, ClientError>(Some(GroupToCopy {
                id: listing.id.clone(),
                is_share,
                local_offsets,
                target_offsets: mirror::fetch_group_offsets(&target, &listing.id, is_share).await?,
                has_local_members: has_members(&local, &listing.id).await?,
                has_target_members: has_members(&target, &listing.id).await?,
            }))
        };

        groups.extend(fetch_group.await.map_err(|source| CopyBackError::Group {
            group: listing.id.clone(),
            source,
        })?);
    }
    Ok(groups)
}

/// Predicts the notes that copying the offsets of `groups` to the target cluster will give, once
/// the `missing` records are copied. A note warns that a group will get records twice.
pub(crate) fn planned_notes(
    groups: &[GroupToCopy],
    missing: &OffsetRanges,
    offset_maps: &OffsetMaps,
) -> Vec<String> {
    let mut maps_after_copy = offset_maps.clone();
    for (partition, offset_map) in &mut maps_after_copy {
        offset_map.assume_copied(missing.get(partition).cloned().unwrap_or_default());
    }
    groups
        .iter()
        .flat_map(|group| {
            group
                .translate_offsets(&group.local_offsets, &maps_after_copy)
                .notes
        })
        .collect()
}

async fn has_members(admin: &Admin, id: &str) -> Result<bool, ClientError> {
    match admin.describe_group(id).await {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(false),
        result => Ok(!result?.members.is_empty()),
    }
}

/// What a group has to commit at the target.
struct OffsetChanges {
    offsets: Vec<CommittedOffset>,
    notes: Vec<String>,
}

impl GroupToCopy {
    /// Returns why this group's running members prevent copying its offsets to the target cluster,
    /// if they do. Local members always do. Members at the target may keep running if they would
    /// get no record that the group has processed locally.
    pub(crate) fn blocking_reason(
        &self,
        missing: &OffsetRanges,
        offset_maps: &OffsetMaps,
    ) -> Option<String> {
        let id = &self.id;
        let has_read_missing = self.local_offsets.iter().any(|committed| {
            missing
                .get(&committed.topic_partition)
                .is_some_and(|range| !range.is_empty() && committed.offset > range.start)
        });
        if self.has_local_members {
            Some(format!(
                "the group {id} has members here; stop them, or give it to --exclude-groups"
            ))
        } else if self.has_target_members
            && (has_read_missing
                || !self
                    .translate_offsets(&self.local_offsets, offset_maps)
                    .offsets
                    .is_empty())
        {
            Some(format!(
                "the group {id} has members at the target; stop them, or give it to --exclude-groups"
            ))
        } else {
            None
        }
    }

    /// Translates the group's locally committed offsets into offsets of the target cluster. Returns
    /// those that differ from what the group has committed there, with a note wherever the group
    /// will get records twice.
    fn translate_offsets(
        &self,
        local_offsets: &[CommittedOffset],
        offset_maps: &OffsetMaps,
    ) -> OffsetChanges {
        let target_offsets = HashMap::<_, _>::from_iter(
            self.target_offsets
                .iter()
                .map(|committed| (&committed.topic_partition, committed.offset)),
        );
        let mut changes = OffsetChanges {
            offsets: Vec::new(),
            notes: Vec::new(),
        };
        for committed in local_offsets {
            let Some(offset_map) = offset_maps.get(&committed.topic_partition) else {
                continue;
            };
            let target_offset = target_offsets.get(&committed.topic_partition).copied();
            let translated = offset_map.translate_group_offset(committed.offset, target_offset);

            if translated.causes_duplicates {
                changes.notes.push(format!(
                    "the group {} goes on at offset {} of {}, with records that only the target has; it then gets some records a second time",
                    self.id, translated.offset, committed.topic_partition
                ));
            }
            if target_offset != Some(translated.offset) {
                changes.offsets.push(CommittedOffset {
                    offset: translated.offset,
                    ..committed.clone()
                });
            }
        }
        changes
    }

    /// Fetches the group's current local offsets, translates them to the offsets of the copied
    /// records, and commits them in the `target` cluster. Returns notes for the user.
    pub(crate) async fn commit_at_target(
        &self,
        local: &Cluster,
        target: &Admin,
        offset_maps: &OffsetMaps,
    ) -> Result<Vec<String>, ClientError> {
        let local_offsets =
            mirror::fetch_group_offsets(&Admin::new(local), &self.id, self.is_share).await?;
        let OffsetChanges { offsets, notes } = self.translate_offsets(&local_offsets, offset_maps);
        mirror::set_group_offsets(target, &self.id, self.is_share, offsets).await?;
        Ok(notes)
    }
}
