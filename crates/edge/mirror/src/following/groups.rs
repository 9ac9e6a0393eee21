//! Syncs the offsets of groups, and the start offsets of share groups. None passes the end of the
//! copy, so no consumer skips records after a promotion.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, CommittedOffset, Isolation, OffsetSpec, ShareOffset,
    TopicPartition,
};
use env::clock::Deadline;
use metadata::mirrors::MirrorPhase;
use records::Offset;
use wire::ErrorCode;

use super::sync_context::{SyncContext, SyncKind, list_offsets_once, run_concurrently};
use crate::patterns;
use crate::planted::is_disabled_for_test;

/// Offsets are committed again so often, because old ones expire once the mirror is deleted.
const RECOMMIT_INTERVAL: Duration = Duration::from_secs(3_600);

type Offsets = BTreeMap<TopicPartition, CommittedOffset>;

/// Identifies a group.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    id: String,
    is_share: bool,
}

/// What this node remembers of groups between syncs.
#[derive(Default)]
pub(super) struct GroupCache {
    /// The offsets that this node has copied since the last renewal.
    copied: BTreeMap<GroupKey, Offsets>,
    recommit_at: Option<Deadline>,
    /// What the source has last said of each group, whether or not it could be copied.
    at_source: BTreeMap<GroupKey, Vec<CommittedOffset>>,
}

#[derive(Default)]
pub(super) struct GroupsOutcome {
    pub(super) problems: Vec<String>,
    /// Whether each group has the offsets of the source, and no others.
    pub(super) is_complete: bool,
}

/// Copies the committed offsets of the mirror's groups from the source cluster, capped at the local
/// log ends, and reports the groups that cannot be copied.
///
/// The final sync, before a promotion, needs all nodes of the source, waits for the offsets of open
/// transactions, and writes all offsets anew.
pub(super) async fn sync_group_offsets(
    sync: &SyncContext<'_>,
    cache: &mut GroupCache,
    kind: SyncKind,
) -> GroupsOutcome {
    if sync.mirror.choice.groups.is_empty() {
        return GroupsOutcome {
            problems: Vec::new(),
            is_complete: true,
        };
    }
    // Forget what was copied now and then, so that all offsets are committed again and do not
    // expire.
    if cache
        .recommit_at
        .as_ref()
        .is_none_or(|deadline| deadline.has_passed())
    {
        cache.copied = BTreeMap::new();
        cache.recommit_at = Some(Deadline::after(RECOMMIT_INTERVAL));
    }

    let listed = match sync
        .source_admin()
        .list_groups_on_brokers(kind == SyncKind::Final)
        .await
    {
        Ok(listed) => listed,
        Err(error) => {
            return GroupsOutcome {
                problems: vec![error.to_string()],
                is_complete: false,
            };
        }
    };
    let selected = listed
        .into_iter()
        .filter(|group| patterns::selects_group(&sync.mirror.choice, &group.id));
    let mut groups = BTreeSet::from_iter(selected.map(|group| GroupKey {
        id: group.id.clone(),
        is_share: group.is_share(),
    }));

    // A list lacks the groups of a coordinator that has just died.
    cache
        .at_source
        .retain(|group, _| patterns::selects_group(&sync.mirror.choice, &group.id));
    groups.extend(cache.at_source.keys().cloned());
    let reads = groups
        .iter()
        .map(|group| read_group_offsets(sync.source_admin(), group, kind));
    let source_results = run_concurrently(Vec::from_iter(reads)).await;
    for (group, source_offsets) in groups.iter().zip(&source_results) {
        match source_offsets {
            Ok(source_offsets) if source_offsets.is_empty() => drop(cache.at_source.remove(group)),
            Ok(source_offsets) => {
                drop(
                    cache
                        .at_source
                        .insert(group.clone(), source_offsets.clone()),
                );
            }
            Err(_) => {}
        }
    }

    let image = sync.image();
    // Until its leader has compared the logs, the offsets of a partition may be those of other
    // records.
    let verified = sync
        .mirrors
        .verified_partitions(&image, sync.mirror_name)
        .await;
    let is_copied = |partition: &TopicPartition| {
        let topic = image.topic(&partition.topic).filter(|topic| {
            topic
                .mirror
                .as_ref()
                .is_some_and(|mirrored| mirrored.mirror == sync.mirror_name)
        });
        topic.is_some_and(|topic| {
            let mirror_state = topic
                .partition(partition.partition)
                .and_then(|image| image.mirror.as_ref());
            verified.contains(&(topic.id, partition.partition))
                || mirror_state.is_some_and(|state| matches!(state.phase, MirrorPhase::Sealed(_)))
        })
    };

    let partitions = BTreeSet::from_iter(
        source_results
            .iter()
            .flatten()
            .flatten()
            .map(|committed| committed.topic_partition.clone())
            .filter(is_copied),
    );
    let ends = list_offsets_once(
        &sync.local_cluster,
        partitions.iter().cloned(),
        OffsetSpec::Latest,
        Isolation::ReadUncommitted,
    )
    .await;

    let mut outcome = GroupsOutcome {
        problems: Vec::new(),
        is_complete: ends.len() == partitions.len(),
    };
    let copying = groups.iter().zip(source_results).map(|(group, source_offsets)| {
        let local_admin = Admin::new(&sync.local_cluster);
        let ends = &ends;
        let last_copied = if kind == SyncKind::Final { None } else { cache.copied.get(group) };
        async move { copy_offsets(local_admin, group, source_offsets?, ends, last_copied).await }
    });

    for (group, copied) in groups
        .iter()
        .zip(run_concurrently(Vec::from_iter(copying)).await)
    {
        match copied {
            Ok((capped, local_offsets)) => {
                // `capped` omits a partition that has not responded here, although the source has
                // its offset.
                let is_comparable = |partition: &TopicPartition| {
                    is_copied(partition)
                        && (ends.contains_key(partition) || !partitions.contains(partition))
                };
                if let Some(extra_partition) = local_offsets
                    .keys()
                    .find(|partition| is_comparable(partition) && !capped.contains_key(*partition))
                {
                    outcome.is_complete = false;
                    outcome.problems.push(format!(
                        "the group {} has an offset for {extra_partition} only here; delete the group here, or give it to --exclude-groups",
                        group.id
                    ));
                }
                if capped.is_empty() {
                    cache.copied.remove(group);
                } else {
                    cache.copied.insert(group.clone(), capped);
                }
            }
            Err(error)
                if matches!(
                    error.code(),
                    Some(ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup)
                ) =>
            {
                outcome.is_complete = false;
                outcome.problems.push(format!(
                    "the group {} has members here, so its offsets do not follow; stop them, or give it to --exclude-groups",
                    group.id
                ));
            }
            Err(error) => {
                outcome.is_complete = false;
                outcome
                    .problems
                    .push(format!("the offsets of the group {} are not copied: {error}; --exclude-groups leaves it out", group.id));
            }
        }
    }
    outcome
}

/// Warns about groups whose offsets in `local_cluster` are ahead of the last ones seen at the
/// mirror's source. Their consumers would skip records after a promotion. It uses the `cache`, so
/// it needs no connection to the source.
pub(super) async fn groups_ahead_of_source(
    local_cluster: &Cluster,
    cache: &GroupCache,
) -> Vec<String> {
    let reading = cache
        .at_source
        .keys()
        .map(|group| read_group_offsets(Admin::new(local_cluster), group, SyncKind::Periodic));
    let local_offsets = run_concurrently(Vec::from_iter(reading)).await;
    let warnings = cache.at_source.iter().zip(local_offsets).filter_map(|((group, source_offsets), local_offsets)| {
        let source_offsets = HashMap::<_, _>::from_iter(source_offsets.iter().map(|committed| (&committed.topic_partition, committed.offset)));
        let (topic_partition, local_offset, source_offset) = local_offsets.ok()?.into_iter().find_map(|local| {
            let source_offset = *source_offsets.get(&local.topic_partition)?;
            (local.offset > source_offset).then_some((local.topic_partition, local.offset, source_offset))
        })?;
        Some(format!(
            "the group {} is at offset {local_offset} of {topic_partition} here, and was at {source_offset} at the source; if a trial has moved it, reset it before its members come",
            group.id
        ))
    });
    warnings.collect()
}

/// Reads the offsets of a group, or the start offsets of a share group. The final sync before a
/// promotion waits for the offsets of open transactions.
async fn read_group_offsets(
    admin: Admin,
    GroupKey { id, is_share }: &GroupKey,
    kind: SyncKind,
) -> Result<Vec<CommittedOffset>, ClientError> {
    match (is_share, kind) {
        (false, SyncKind::Final) => admin
            .stable_group_offsets(id)
            .await
            .or_else(empty_if_group_missing),
        _ => fetch_group_offsets(&admin, id, *is_share).await,
    }
}

fn empty_if_group_missing(error: ClientError) -> Result<Vec<CommittedOffset>, ClientError> {
    if error.code() == Some(ErrorCode::GroupIdNotFound) {
        Ok(Vec::new())
    } else {
        Err(error)
    }
}

/// Fetches the committed offsets of a group, or the start offsets of a share group. A missing group
/// has none.
pub async fn fetch_group_offsets(
    admin: &Admin,
    id: &str,
    is_share: bool,
) -> Result<Vec<CommittedOffset>, ClientError> {
    if !is_share {
        return admin
            .group_offsets(id, None)
            .await
            .or_else(empty_if_group_missing);
    }

    let as_offset = |share: ShareOffset| CommittedOffset {
        topic_partition: share.topic_partition,
        offset: share.start_offset,
        leader_epoch: None,
        metadata: None,
    };
    admin
        .share_offsets(id)
        .await
        .map(|starts| starts.into_iter().map(as_offset).collect())
        .or_else(empty_if_group_missing)
}

/// Sets the offsets of a group without members, or the starts of a share group.
pub async fn set_group_offsets(
    admin: &Admin,
    id: &str,
    is_share: bool,
    offsets: Vec<CommittedOffset>,
) -> Result<(), ClientError> {
    match is_share {
        _ if offsets.is_empty() => Ok(()),
        true => {
            let starts = Vec::from_iter(
                offsets
                    .into_iter()
                    .map(|committed| (committed.topic_partition, committed.offset)),
            );
            admin.set_share_offsets(id, &starts).await
        }
        false => admin.copy_group_offsets(id, &offsets).await,
    }
}

/// Commits the source cluster's offsets of one group in this cluster, capped at the local log end
/// offsets in `ends`. `last_copied` has the offsets of the previous sync; those that are unchanged
/// in both clusters are not committed again.
///
/// Returns the capped offsets, and the offsets that the group had here before.
async fn copy_offsets(
    local_admin: Admin,
    group: &GroupKey,
    source_offsets: Vec<CommittedOffset>,
    ends: &HashMap<TopicPartition, Offset>,
    last_copied: Option<&Offsets>,
) -> Result<(Offsets, HashMap<TopicPartition, Offset>), ClientError> {
    let capped = source_offsets.into_iter().filter_map(|committed| {
        let end = if is_disabled_for_test("offsets") {
            committed.offset
        } else {
            *ends.get(&committed.topic_partition)?
        };
        Some((
            committed.topic_partition.clone(),
            CommittedOffset {
                offset: committed.offset.min(end),
                ..committed
            },
        ))
    });
    let capped_offsets = Offsets::from_iter(capped);

    // Read the local offsets too: a failover test may have moved the group here, and its real
    // members would then skip records.
    let local_offsets = read_group_offsets(local_admin.clone(), group, SyncKind::Periodic).await?;
    let local_offsets = HashMap::<_, _>::from_iter(
        local_offsets
            .into_iter()
            .map(|committed| (committed.topic_partition, committed.offset)),
    );
    let is_unchanged = |committed: &CommittedOffset| {
        last_copied.and_then(|offsets| offsets.get(&committed.topic_partition)) == Some(committed)
            && local_offsets.get(&committed.topic_partition) == Some(&committed.offset)
    };
    let changed = Vec::from_iter(
        capped_offsets
            .values()
            .filter(|committed| !is_unchanged(committed))
            .cloned(),
    );
    let GroupKey { id, is_share } = group;
    set_group_offsets(&local_admin, id, *is_share, changed).await?;
    Ok((capped_offsets, local_offsets))
}
