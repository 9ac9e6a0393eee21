//! The records that begin a round of balancing, and those that say who places a topic.

use super::changes::View;
use crate::image::Image;
use crate::image::topic::TopicImage;
use crate::record::MetadataRecord;
use crate::steering::{Balancing, Placing, Round};

pub(super) fn set(image: &Image, balancing: Balancing) -> Vec<MetadataRecord> {
    Vec::from_iter((balancing != image.balancing()).then_some(MetadataRecord::Balancing(balancing)))
}

/// Begins a round, unless balancing is switched off and nobody has asked.
pub(super) fn begin(View { image, defaults }: View<'_>, round: Round) -> Vec<MetadataRecord> {
    let before = image.balancing();
    let round = match round {
        _ if !image.is_upgraded() => return Vec::new(),
        Round::Asked => Some(round),
        Round::Due => before.round.or(defaults.balances(image).then_some(round)),
    };
    set(image, Balancing { is_awake: true, round, ..before })
}

pub(super) fn place(image: &Image, topic: &TopicImage, placing: Placing) -> Option<MetadataRecord> {
    (image.is_upgraded() && topic.placing != placing)
        .then_some(MetadataRecord::Placing { topic: topic.id, placing })
}
