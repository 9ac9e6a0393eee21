//! Decisions about records in the bucket. Only the current leader changes a partition's range there, so the bucket needs no
//! conditional writes.

use records::Offset;

use super::changes::View;
use super::checks::invalid;
use super::elections::in_epoch;
use crate::image::topic::TopicImage;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::PartitionAtEpoch;
use crate::tiers::{Remote, Tier};

/// The record for a request about the bucket, or none if it changes nothing. Refuses a commit that is based on an outdated state.
pub(super) fn decide(view: View<'_>, tier: &Tier) -> Result<Vec<MetadataRecord>, Refusal> {
    let record = |led: &PartitionAtEpoch, remote| MetadataRecord::Remote {
        topic: led.topic,
        partition: led.partition,
        remote: Box::new(remote),
    };
    Ok(Vec::from_iter(match tier {
        Tier::Claim(id) => {
            view.image.bucket_folder.is_none().then_some(MetadataRecord::BucketFolder(*id))
        }
        Tier::BackedUp(time_ms) => Some(MetadataRecord::BackedUp(*time_ms)),
        Tier::Forget(generation) => {
            Some(MetadataRecord::Discarded { generation: *generation, is_left: false })
        }
        Tier::Trim(led, to) => {
            let (_, current) = tiered(view, *led)?;
            let trimmed =
                current.map_or_else(|| Remote::empty(0, Offset(*to)), |it| it.trimmed(Offset(*to)));
            (current != Some(&trimmed)).then(|| record(led, trimmed))
        }
        Tier::Commit { of, generation, previous, remote } => {
            let (topic, current) = tiered(view, *of)?;
            let follows =
                current.is_none_or(|it| remote.end >= it.end && remote.revision >= it.revision);
            if topic.generation != *generation
                || current.map(|it| it.revision) != *previous
                || !follows
                || remote.start > remote.end
            {
                return Err(invalid(
                    "The partition's part in the bucket has changed meanwhile.".to_owned(),
                ));
            }
            Some(record(of, remote.trimmed(Offset(current.map_or(0, |it| it.start)))))
        }
    }))
}

/// Finds a partition in the leader epoch of `led`, and returns its topic and its range in the bucket. Refuses a topic that is not
/// tiered.
fn tiered(
    view: View<'_>,
    led: PartitionAtEpoch,
) -> Result<(&TopicImage, Option<&Remote>), Refusal> {
    let (topic, partition) = in_epoch(view, led)?;
    if !view.image.is_tiered(topic) {
        return Err(invalid("The topic is not tiered.".to_owned()));
    }
    Ok((topic, partition.remote.as_deref()))
}
