//! The controller's part of a promotion.
//!
//! The leaders seal their partitions one by one. So before any takes a write, one more look checks that the source has not moved, and
//! copies the offsets, ACLs and schemas that go with these ends.

use std::collections::HashMap;

use broker::Image;
use client::{Admin, Isolation, OffsetSpec, TopicPartition};
use metadata::PartitionAtEpoch;
use metadata::mirrors::{Mirror, MirrorChange, Phase, Seal, Stage, Step};
use records::Offset;

use super::round::{ErrorAsText, Round, all, offsets};
use super::{groups, rules, schemas, settings};
use crate::mirrors::Mirrors;
use crate::returning::COPY_BACK_GROUP;

type SealedPartition = (TopicPartition, PartitionAtEpoch, Seal);

/// The partitions that copy nothing more.
fn sealed(image: &Image, name: &str) -> Vec<SealedPartition> {
    let all = image.topics_of_mirror(name).flat_map(|topic| {
        topic.mirrored().filter_map(|(led, it)| match it.phase {
            Phase::Sealed(seal) | Phase::Open(seal) => {
                Some((TopicPartition::new(topic.name.clone(), led.partition), led, seal))
            }
            _ => None,
        })
    });
    all.collect()
}

pub(super) fn is_sealed(round: &Round<'_>) -> bool {
    round.image().mirrored(round.name).all(|it| matches!(it.1.phase, Phase::Sealed(_)))
}

/// Copies the last offsets, settings, ACLs and schemas, and releases the sealed partitions for writes if the source has no new records.
/// Returns the problems that prevent this.
#[env::boxed]
pub(super) async fn release(round: &Round<'_>, cache: &mut groups::GroupCache) -> Vec<String> {
    let sealed = sealed(&round.image(), round.name);
    let is_last = true;
    let followed = groups::follow(round, cache, is_last).await;
    if !followed.is_whole {
        return followed.problems;
    }

    let releasing = async {
        settings::follow(round).await.into_iter().try_for_each(Err)?;
        rules::follow(round, is_last).await?;
        schemas::follow(round).await?;
        // Last, so that no copied offset belongs to a later record.
        if unseal_moved(round, &sealed).await? {
            return Ok(());
        }
        let tails = all(Vec::from_iter(
            sealed.iter().map(|(place, _, seal)| check_tail(round, place, *seal)),
        ));
        tails.await.into_iter().collect::<Result<(), String>>()?;
        round
            .change(MirrorChange::Release(Vec::from_iter(sealed.iter().map(|(_, led, _)| *led))))
            .await
    };
    releasing.await.err().into_iter().collect()
}

/// Unseals the partitions that have new records at the source, so that a waiting promotion keeps copying.
pub(super) async fn keep_copying(round: &Round<'_>) -> Result<(), String> {
    unseal_moved(round, &sealed(&round.image(), round.name)).await.map(drop)
}

/// Unseals the partitions whose end at the source has changed or is unknown. Returns whether there were any.
async fn unseal_moved(round: &Round<'_>, sealed: &[SealedPartition]) -> Result<bool, String> {
    let ends = source_ends(round, sealed).await;
    let is_moved = |(place, _, seal): &&SealedPartition| {
        ends.get(place).is_none_or(|end| end.0 != seal.source_end)
    };
    let moved =
        Vec::from_iter(sealed.iter().filter(is_moved).map(|(_, led, _)| (*led, Step::Unseal)));
    if moved.is_empty() {
        return Ok(false);
    }
    round.mirrors.take(moved).await.map(|()| true).map_err(|it| it.message)
}

/// Asks the source for the high watermark of each sealed partition.
async fn source_ends(
    round: &Round<'_>,
    sealed: &[SealedPartition],
) -> HashMap<TopicPartition, Offset> {
    let places = Vec::from_iter(sealed.iter().map(|(place, ..)| place.clone()));
    offsets(
        &round.source.cluster,
        places.into_iter(),
        OffsetSpec::Latest,
        Isolation::ReadUncommitted,
    )
    .await
}

/// Fails if the source's leader has records beyond the seal that are not replicated yet.
///
/// Kafka confirms a record with `acks=1` before any consumer can read it. The end of the current leader epoch includes such records.
async fn check_tail(round: &Round<'_>, place: &TopicPartition, seal: Seal) -> Result<(), String> {
    let cluster = &round.source.cluster;
    let topic = cluster.topic(&place.topic).await.text()?;
    let epoch = topic.partition(place.partition).and_then(|it| it.leader_epoch);
    let epoch = epoch.ok_or_else(|| format!("{place} has no leader at the source"))?;
    match cluster.end_of_epoch(&place.topic, place.partition, epoch).await.text()? {
        Some(end) if end.0 > seal.source_end => Err(format!(
            "the source's leader of {place} has records that its replicas have not confirmed yet"
        )),
        _ => Ok(()),
    }
}

/// Ends a promotion: makes the copied schema subjects writable, and marks the mirror as promoted once no partition is read-only. Needs no
/// source.
#[env::boxed]
pub(super) async fn finish(mirrors: &Mirrors, name: &str, mirror: &Mirror) -> Result<(), String> {
    if mirror.choice.schemas {
        schemas::open(mirrors.own.connect().await.map_err(|it| it.message)?).await.text()?;
    }
    if mirrors.node().image().mirrored(name).any(|it| it.1.is_read_only()) {
        return Ok(());
    }
    mirrors.change(name, MirrorChange::Enter(Stage::Promoted)).await.map_err(|it| it.message)?;
    tracing::info!(mirror = name, "the mirror is promoted");
    Ok(())
}

/// The source's end offsets after the last `copy-back`. That command has already reported the source's own records below them.
async fn returned_ends(round: &Round<'_>) -> HashMap<TopicPartition, i64> {
    let group = format!("{COPY_BACK_GROUP}{}", round.name);
    let offsets = groups::offsets_of(&Admin::new(&round.own), &group, false).await;
    let ends = offsets.into_iter().flatten().filter_map(|it| {
        let end = it.metadata?.rsplit_once(' ')?.1.parse().ok()?;
        Some((it.place, end))
    });
    ends.collect()
}

/// Describes the records that the source has received after the promotion, one line for each partition.
pub(super) async fn late_records(round: &Round<'_>) -> Vec<String> {
    let Ok(topics) = round.source.cluster.topics().await else { return Vec::new() };
    let epochs = HashMap::<_, _>::from_iter(topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| ((&*topic.name, it.id), it.leader_epoch))
    }));
    let mut sealed = sealed(&round.image(), round.name);

    // Only a reversal gives the source such an epoch, and its new records then come from here.
    sealed.retain(|(place, _, seal)| {
        let epoch = epochs.get(&(&*place.topic, place.partition)).copied().flatten();
        epoch.is_none_or(|it| it.0 < seal.epoch)
    });

    let ends = source_ends(round, &sealed).await;
    let returned = returned_ends(round).await;
    let late = sealed.iter().filter_map(|(place, _, seal)| {
        let start = returned.get(place).map_or(seal.source_end, |end| seal.source_end.max(*end));
        let end = ends.get(place).filter(|it| it.0 > start)?;
        Some(format!(
            "the source has the offsets {start} to {} of {place}, which came after the promotion",
            *end - 1
        ))
    });
    late.collect()
}
