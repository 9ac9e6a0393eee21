//! Carries the progress of groups to the target.

use std::collections::{BTreeMap, HashMap};

use client::{Admin, ClientError, Cluster, CommittedOffset, TopicPartition};
use wire::ErrorCode;

use super::origins::Origins;
use crate::failure::Failure;
use crate::verbs::ranges::Ranges;

type Partitions = BTreeMap<TopicPartition, Origins>;

/// A group with offsets in the promoted topics.
pub(super) struct Group {
    pub(super) id: String,
    is_share: bool,
    local_offsets: Vec<CommittedOffset>,
    target_offsets: Vec<CommittedOffset>,
    has_members_here: bool,
    has_members_there: bool,
}

/// Fetches the offsets of each group that has some in the promoted `partitions`, from both clusters. Skips the groups that match a
/// pattern in `excluded`.
pub(super) async fn read(
    local: &Cluster,
    target: &Cluster,
    partitions: &Partitions,
    excluded: &[String],
) -> Result<Vec<Group>, Failure> {
    let local = Admin::new(local);
    let target = Admin::new(target);
    let excluded = Vec::from_iter(excluded.iter().map(|pattern| pattern.trim().to_owned()));

    let mut groups = Vec::new();
    for listed in local.list_groups_of(true).await? {
        if mirror::matches(&excluded, &listed.id) {
            continue;
        }

        let is_share = listed.is_share();
        let reading = async {
            let mut local_offsets = mirror::offsets_of(&local, &listed.id, is_share).await?;
            local_offsets.retain(|it| partitions.contains_key(&it.place));
            if local_offsets.is_empty() {
                return Ok(None);
            }

            Ok::<_, ClientError>(Some(Group {
                id: listed.id.clone(),
                is_share,
                local_offsets,
                target_offsets: mirror::offsets_of(&target, &listed.id, is_share).await?,
                has_members_here: has_members(&local, &listed.id).await?,
                has_members_there: has_members(&target, &listed.id).await?,
            }))
        };

        groups.extend(reading.await.map_err(|error| {
            let mut failure = Failure::from(error);
            failure.lines.push(format!(
                "the group {} cannot be copied; --exclude-groups leaves it here",
                listed.id
            ));
            failure
        })?);
    }
    Ok(groups)
}

/// The notes that carrying these groups will give, once the `missing` records are copied.
pub(super) fn planned_notes(
    groups: &[Group],
    missing: &Ranges,
    partitions: &Partitions,
) -> Vec<String> {
    let mut copied = partitions.clone();
    for (partition, origins) in &mut copied {
        origins.assume_copied(missing.get(partition).cloned().unwrap_or_default());
    }
    groups.iter().flat_map(|group| group.changes(&group.local_offsets, &copied).notes).collect()
}

async fn has_members(admin: &Admin, id: &str) -> Result<bool, ClientError> {
    match admin.describe_group(id).await {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(false),
        described => Ok(!described?.members.is_empty()),
    }
}

/// What a group has to commit at the target.
struct OffsetChanges {
    offsets: Vec<CommittedOffset>,
    notes: Vec<String>,
}

impl Group {
    /// The reason why this group's members prevent the copy, if they do. Local members always do. Members at the target may keep running
    /// if they would get no record that the group has processed locally.
    pub(super) fn obstacle(&self, missing: &Ranges, partitions: &Partitions) -> Option<String> {
        let id = &self.id;
        let has_read_missing = self.local_offsets.iter().any(|it| {
            missing.get(&it.place).is_some_and(|range| !range.is_empty() && it.offset > range.start)
        });
        if self.has_members_here {
            Some(format!(
                "the group {id} has members here; stop them, or give it to --exclude-groups"
            ))
        } else if self.has_members_there
            && (has_read_missing
                || !self.changes(&self.local_offsets, partitions).offsets.is_empty())
        {
            Some(format!(
                "the group {id} has members at the target; stop them, or give it to --exclude-groups"
            ))
        } else {
            None
        }
    }

    /// Translates the group's locally committed offsets into offsets of the target. Returns those that differ from what the group has
    /// committed there.
    fn changes(&self, local_offsets: &[CommittedOffset], partitions: &Partitions) -> OffsetChanges {
        let target_offsets =
            HashMap::<_, _>::from_iter(self.target_offsets.iter().map(|it| (&it.place, it.offset)));
        let mut changes = OffsetChanges { offsets: Vec::new(), notes: Vec::new() };
        for committed in local_offsets {
            let Some(origins) = partitions.get(&committed.place) else { continue };
            let before = target_offsets.get(&committed.place).copied();
            let placement = origins.placement_for(committed.offset, before);

            if placement.repeats {
                changes.notes.push(format!(
                    "the group {} goes on at offset {} of {}, with records that only the target has; it then gets some records a second time",
                    self.id, placement.offset, committed.place
                ));
            }
            if before != Some(placement.offset) {
                changes
                    .offsets
                    .push(CommittedOffset { offset: placement.offset, ..committed.clone() });
            }
        }
        changes
    }

    /// Fetches the group's current local offsets, translates them, and commits them at the target. Returns notes for the user.
    pub(super) async fn carry(
        &self,
        local: &Cluster,
        target: &Admin,
        partitions: &Partitions,
    ) -> Result<Vec<String>, ClientError> {
        let local_offsets = mirror::offsets_of(&Admin::new(local), &self.id, self.is_share).await?;
        let OffsetChanges { offsets, notes } = self.changes(&local_offsets, partitions);
        mirror::set_offsets(target, &self.id, self.is_share, offsets).await?;
        Ok(notes)
    }
}
