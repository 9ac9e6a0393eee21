//! The records that begin a round of balancing, and those that say who places a topic.

use super::changes::View;
use crate::image::Image;
use crate::image::topic::TopicImage;
use crate::record::MetadataRecord;
use crate::steering::{Balancing, Placing, Round};

/// The record that sets the balancer's state, or none if it is unchanged.
pub(super) fn set(image: &Image, balancing: Balancing) -> Vec<MetadataRecord> {
    Vec::from_iter((balancing != image.balancing()).then_some(MetadataRecord::Balancing(balancing)))
}

/// The record that begins a round of balancing. A round that is only due does not begin while balancing is switched off.
pub(super) fn begin(View { image, defaults }: View<'_>, round: Round) -> Vec<MetadataRecord> {
    let before = image.balancing();
    let round = match round {
        Round::Asked => Some(round),
        Round::Due => before.round.or(defaults.balances(image).then_some(round)),
    };
    set(image, Balancing { is_awake: true, round, ..before })
}

/// The record that sets who places the replicas of `topic`. `None` if that is unchanged.
pub(super) fn place(topic: &TopicImage, placing: Placing) -> Option<MetadataRecord> {
    (topic.placing != placing).then_some(MetadataRecord::Placing { topic: topic.id, placing })
}
