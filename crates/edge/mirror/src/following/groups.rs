//! Follows the offsets of groups, and the starts of share groups. None passes the end of the copy, so no reader skips after a promotion.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use client::{
    Admin, ClientError, Cluster, CommittedOffset, Isolation, OffsetSpec, ShareOffset,
    TopicPartition,
};
use env::clock::Deadline;
use metadata::mirrors::Phase;
use records::Offset;
use wire::ErrorCode;

use super::round::{Round, all, offsets};
use crate::patterns;
use crate::planted::is_off;

/// Offsets are committed again so often, because old ones expire once the mirror is deleted.
const RENEWAL: Duration = Duration::from_secs(3_600);

type Offsets = BTreeMap<TopicPartition, CommittedOffset>;

/// What this node remembers of groups between rounds. A key is a group's name, and whether it is a share group.
#[derive(Default)]
pub(super) struct GroupCache {
    /// The offsets that this node has copied since the last renewal.
    groups: BTreeMap<(String, bool), Offsets>,
    until: Option<Deadline>,
    /// What the source has last said of each group, whether or not it could be copied.
    seen: BTreeMap<(String, bool), Vec<CommittedOffset>>,
}

#[derive(Default)]
pub(super) struct GroupsOutcome {
    pub(super) problems: Vec<String>,
    /// Whether each group has the offsets of the source, and no others.
    pub(super) is_whole: bool,
}

/// Copies the offsets of the chosen groups from the source, capped at the end of the copy, and reports the groups that do not follow.
///
/// With `is_last`, as at a promotion, it needs all nodes of the source, waits for the offsets of open transactions, and writes all
/// offsets anew.
pub(super) async fn follow(
    round: &Round<'_>,
    cache: &mut GroupCache,
    is_last: bool,
) -> GroupsOutcome {
    if round.mirror.choice.groups.is_empty() {
        return GroupsOutcome { problems: Vec::new(), is_whole: true };
    }
    if cache.until.as_ref().is_none_or(|it| it.has_passed()) {
        cache.groups = BTreeMap::new();
        cache.until = Some(Deadline::after(RENEWAL));
    }

    let listed = match round.theirs().list_groups_of(is_last).await {
        Ok(listed) => listed,
        Err(error) => return GroupsOutcome { problems: vec![error.to_string()], is_whole: false },
    };
    let chosen = listed.into_iter().filter(|it| patterns::has_group(&round.mirror.choice, &it.id));
    let mut groups = BTreeSet::from_iter(chosen.map(|it| (it.id.clone(), it.is_share())));

    // A list lacks the groups of a coordinator that has just died.
    cache.seen.retain(|it, _| patterns::has_group(&round.mirror.choice, &it.0));
    groups.extend(cache.seen.keys().cloned());
    let read = all(Vec::from_iter(groups.iter().map(|it| read(round.theirs(), it, is_last)))).await;
    for (group, theirs) in groups.iter().zip(&read) {
        match theirs {
            Ok(theirs) if theirs.is_empty() => drop(cache.seen.remove(group)),
            Ok(theirs) => drop(cache.seen.insert(group.clone(), theirs.clone())),
            Err(_) => {}
        }
    }

    let image = round.image();
    // Until its leader has compared the logs, the offsets of a partition may be those of other records.
    let compared = round.mirrors.compared(&image, round.name).await;
    let is_copied = |it: &TopicPartition| {
        let topic = image
            .topic(&it.topic)
            .filter(|it| it.mirror.as_ref().is_some_and(|it| it.mirror == round.name));
        topic.is_some_and(|topic| {
            let known = topic.partition(it.partition).and_then(|it| it.mirror.as_ref());
            compared.contains(&(topic.id, it.partition))
                || known.is_some_and(|it| matches!(it.phase, Phase::Sealed(_)))
        })
    };

    let places = BTreeSet::from_iter(
        read.iter().flatten().flatten().map(|it| it.place.clone()).filter(is_copied),
    );
    let ends =
        offsets(&round.own, places.iter().cloned(), OffsetSpec::Latest, Isolation::ReadUncommitted)
            .await;

    let mut followed = GroupsOutcome { problems: Vec::new(), is_whole: ends.len() == places.len() };
    let copying = groups.iter().zip(read).map(|(group, theirs)| {
        let own = Admin::new(&round.own);
        let ends = &ends;
        let before = if is_last { None } else { cache.groups.get(group) };
        async move { copy(own, group, theirs?, ends, before).await }
    });

    for (group, copied) in groups.iter().zip(all(Vec::from_iter(copying)).await) {
        match copied {
            Ok((now, ours)) => {
                // `now` omits a partition that has not answered here, although the source has its offset.
                let is_own = |it: &TopicPartition| {
                    is_copied(it) && (ends.contains_key(it) || !places.contains(it))
                };
                if let Some(place) = ours.keys().find(|it| is_own(it) && !now.contains_key(*it)) {
                    followed.is_whole = false;
                    followed.problems.push(format!(
                        "the group {} has an offset for {place} only here; delete the group here, or give it to --exclude-groups",
                        group.0
                    ));
                }
                if now.is_empty() {
                    cache.groups.remove(group);
                } else {
                    cache.groups.insert(group.clone(), now);
                }
            }
            Err(error)
                if matches!(
                    error.code(),
                    Some(ErrorCode::UnknownMemberId | ErrorCode::NonEmptyGroup)
                ) =>
            {
                followed.is_whole = false;
                followed.problems.push(format!(
                    "the group {} has members here, so its offsets do not follow; stop them, or give it to --exclude-groups",
                    group.0
                ));
            }
            Err(error) => {
                followed.is_whole = false;
                followed
                    .problems
                    .push(format!("the offsets of the group {} are not copied: {error}; --exclude-groups leaves it out", group.0));
            }
        }
    }
    followed
}

/// Names the groups whose offsets here are ahead of their last known ones at the source. It works without the source.
pub(super) async fn moved(own: &Cluster, cache: &GroupCache) -> Vec<String> {
    let reading = cache.seen.keys().map(|it| read(Admin::new(own), it, false));
    let ours = all(Vec::from_iter(reading)).await;
    let moved = cache.seen.iter().zip(ours).filter_map(|((group, theirs), ours)| {
        let theirs = HashMap::<_, _>::from_iter(theirs.iter().map(|it| (&it.place, it.offset)));
        let (place, here, there) = ours.ok()?.into_iter().find_map(|it| {
            let there = *theirs.get(&it.place)?;
            (it.offset > there).then_some((it.place, it.offset, there))
        })?;
        Some(format!(
            "the group {} is at offset {here} of {place} here, and was at {there} at the source; if a trial has moved it, reset it before its members come",
            group.0
        ))
    });
    moved.collect()
}

/// Reads the offsets of a group, or the starts of a share group. With `is_stable`, waits for the offsets of open transactions.
async fn read(
    admin: Admin,
    (id, is_share): &(String, bool),
    is_stable: bool,
) -> Result<Vec<CommittedOffset>, ClientError> {
    match (is_share, is_stable) {
        (false, true) => admin.stable_group_offsets(id).await.or_else(none_if_missing),
        _ => offsets_of(&admin, id, *is_share).await,
    }
}

fn none_if_missing(error: ClientError) -> Result<Vec<CommittedOffset>, ClientError> {
    if error.code() == Some(ErrorCode::GroupIdNotFound) { Ok(Vec::new()) } else { Err(error) }
}

/// The offsets of a group, or the starts of a share group. A missing group has none.
pub async fn offsets_of(
    admin: &Admin,
    id: &str,
    is_share: bool,
) -> Result<Vec<CommittedOffset>, ClientError> {
    if !is_share {
        return admin.group_offsets(id, None).await.or_else(none_if_missing);
    }

    let as_offset = |share: ShareOffset| CommittedOffset {
        place: share.place,
        offset: share.start,
        leader_epoch: None,
        metadata: None,
    };
    admin
        .share_offsets(id)
        .await
        .map(|all| all.into_iter().map(as_offset).collect())
        .or_else(none_if_missing)
}

/// Sets the offsets of a group without members, or the starts of a share group.
pub async fn set_offsets(
    admin: &Admin,
    id: &str,
    is_share: bool,
    offsets: Vec<CommittedOffset>,
) -> Result<(), ClientError> {
    match is_share {
        _ if offsets.is_empty() => Ok(()),
        true => {
            let starts = Vec::from_iter(offsets.into_iter().map(|it| (it.place, it.offset)));
            admin.set_share_offsets(id, &starts).await
        }
        false => admin.copy_group_offsets(id, &offsets).await,
    }
}

/// Commits the source's offsets of one group here, capped at `ends`. Skips those that are unchanged since `before` on both sides.
///
/// Returns the capped offsets, and the offsets that the group had here.
async fn copy(
    own: Admin,
    group: &(String, bool),
    theirs: Vec<CommittedOffset>,
    ends: &HashMap<TopicPartition, Offset>,
    before: Option<&Offsets>,
) -> Result<(Offsets, HashMap<TopicPartition, Offset>), ClientError> {
    let capped = theirs.into_iter().filter_map(|it| {
        let end = if is_off("offsets") { it.offset } else { *ends.get(&it.place)? };
        Some((it.place.clone(), CommittedOffset { offset: it.offset.min(end), ..it }))
    });
    let now = Offsets::from_iter(capped);

    // A trial here may have moved the group, and its real members would then skip records.
    let ours = read(own.clone(), group, false).await?;
    let ours = HashMap::<_, _>::from_iter(ours.into_iter().map(|it| (it.place, it.offset)));
    let is_kept = |it: &CommittedOffset| {
        before.and_then(|all| all.get(&it.place)) == Some(it)
            && ours.get(&it.place) == Some(&it.offset)
    };
    let changed = Vec::from_iter(now.values().filter(|it| !is_kept(it)).cloned());
    let (id, is_share) = group;
    set_offsets(&own, id, *is_share, changed).await?;
    Ok((now, ours))
}
