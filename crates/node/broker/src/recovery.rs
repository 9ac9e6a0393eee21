//! Recovery on an operator's request, when no safe option is left: [`elections`] for partitions
//! without a complete replica, and [`cluster`] for a cluster without a majority.

pub(crate) mod cluster;
mod elections;
pub(crate) mod leader_choice;
mod waits;

use metadata::{ConfigResource, Image, TopicImage};

/// Whether a topic has `delivery.delay`. The setting has no default on the broker, so the metadata
/// decides it alone.
fn delays_delivery(image: &Image, topic: &TopicImage) -> bool {
    let overrides = image.config(&ConfigResource::Topic(topic.name.to_string()));
    overrides
        .and_then(|settings| settings.get("delivery.delay"))
        .is_some_and(|value| value == "true")
}
