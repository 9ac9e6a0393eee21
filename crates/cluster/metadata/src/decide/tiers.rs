//! Decisions about records in the bucket. Only the present leader changes a partition's part, so the bucket needs no conditional writes.

use records::Offset;

use super::changes::View;
use super::checks::invalid;
use super::elections::in_epoch;
use crate::image::topic::TopicImage;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::steering::Led;
use crate::tiers::{Remote, Tier};

pub(super) fn decide(view: View<'_>, tier: &Tier) -> Result<Vec<MetadataRecord>, Refusal> {
    let record = |led: &Led, remote| MetadataRecord::Remote {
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
            let (_, known) = tiered(view, *led)?;
            let trimmed =
                known.map_or_else(|| Remote::empty(0, Offset(*to)), |it| it.trimmed(Offset(*to)));
            (known != Some(&trimmed)).then(|| record(led, trimmed))
        }
        Tier::Commit { of, generation, previous, remote } => {
            let (topic, known) = tiered(view, *of)?;
            let follows =
                known.is_none_or(|it| remote.end >= it.end && remote.revision >= it.revision);
            if topic.generation != *generation
                || known.map(|it| it.revision) != *previous
                || !follows
                || remote.start > remote.end
            {
                return Err(invalid(
                    "The partition's part in the bucket has changed meanwhile.".to_owned(),
                ));
            }
            Some(record(of, remote.trimmed(Offset(known.map_or(0, |it| it.start)))))
        }
    }))
}

fn tiered(view: View<'_>, led: Led) -> Result<(&TopicImage, Option<&Remote>), Refusal> {
    let (topic, partition) = in_epoch(view, led)?;
    match view.image.is_tiered(topic) {
        true => Ok((topic, partition.remote.as_deref())),
        false => Err(invalid("The topic is not tiered.".to_owned())),
    }
}
