//! The controller's part of a promotion.
//!
//! The leaders seal their partitions one by one. So before any takes a write, one more look checks that the source has not moved, and
//! copies the offsets, rules and schemas that go with these ends.

use broker::Image;
use client::{Isolation, OffsetSpec, TopicPartition};
use metadata::Led;
use metadata::mirrors::{Mirror, MirrorChange, Phase, Seal, Stage, Step};

use super::round::{Round, Text, offsets};
use super::{groups, rules, schemas, settings};
use crate::mirrors::Mirrors;

/// The partitions that copy nothing more.
fn sealed(image: &Image, name: &str) -> Vec<(TopicPartition, Led, Seal)> {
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

/// Releases the sealed partitions if the source has not moved. Returns the obstacles.
#[env::boxed]
pub(super) async fn release(round: &Round<'_>, sent: &mut groups::Sent) -> Vec<String> {
    let sealed = sealed(&round.image(), round.name);
    let followed = groups::follow(round, sent, true).await;
    if !followed.is_whole {
        return followed.problems;
    }
    let releasing = async {
        settings::follow_all(round).await.into_iter().try_for_each(|it| it.map(drop))?;
        rules::follow(round).await?;
        schemas::follow(round).await?;
        // Last, so that no copied offset belongs to a later record.
        let places = Vec::from_iter(sealed.iter().map(|it| it.0.clone()));
        let ends = offsets(
            &round.source.cluster,
            places.into_iter(),
            (OffsetSpec::Latest, Isolation::ReadUncommitted),
        )
        .await;
        let is_moved = |it: &&(TopicPartition, Led, Seal)| {
            ends.get(&it.0).is_none_or(|end| end.0 != it.2.source_end)
        };
        let moved = Vec::from_iter(sealed.iter().filter(is_moved).map(|it| (it.1, Step::Unseal)));
        match moved.is_empty() {
            true => {
                round
                    .change(MirrorChange::Release(Vec::from_iter(sealed.iter().map(|it| it.1))))
                    .await
            }
            false => round.mirrors.take(moved).await.map_err(|it| it.message),
        }
    };
    releasing.await.err().into_iter().collect()
}

/// Needs no source.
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

/// Names the records that only the source has.
pub(super) async fn late_records(round: &Round<'_>) -> Vec<String> {
    let sealed = sealed(&round.image(), round.name);
    let places = Vec::from_iter(sealed.iter().map(|it| it.0.clone()));
    let ends = offsets(
        &round.source.cluster,
        places.into_iter(),
        (OffsetSpec::Latest, Isolation::ReadUncommitted),
    )
    .await;
    let late = sealed.iter().filter_map(|(place, _, seal)| {
        let end = ends.get(place).filter(|it| it.0 > seal.source_end)?;
        Some(format!(
            "the source has the offsets {} to {} of {place}, which came after the promotion",
            seal.source_end,
            *end - 1
        ))
    });
    late.collect()
}
