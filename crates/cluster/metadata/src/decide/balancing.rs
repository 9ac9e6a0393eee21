//! The records that begin a round of balancing, and those that say who places a topic.

use super::changes::DecisionContext;
use crate::image::Image;
use crate::image::topic::TopicImage;
use crate::placement_control::{BalancerState, PlacementMode, RebalanceTrigger};
use crate::record::MetadataRecord;

/// The record that sets the balancer's state, or none if it is unchanged.
pub(super) fn set_balancer_state(image: &Image, state: BalancerState) -> Vec<MetadataRecord> {
    Vec::from_iter((state != image.balancer_state()).then_some(MetadataRecord::Balancing(state)))
}

/// The record that starts a rebalance of replicas. An automatic rebalance does not start while
/// `balance.enable` is off, and does not replace a running one.
pub(super) fn start_rebalance(
    DecisionContext { image, defaults }: DecisionContext<'_>,
    trigger: RebalanceTrigger,
) -> Vec<MetadataRecord> {
    let current = image.balancer_state();
    let trigger = match trigger {
        RebalanceTrigger::Requested => Some(trigger),
        RebalanceTrigger::Automatic => current
            .rebalance
            .or(defaults.is_balancing_enabled(image).then_some(trigger)),
    };
    // `is_activated` stays set from now on. Until then, an upgraded cluster keeps its placement.
    set_balancer_state(
        image,
        BalancerState {
            is_activated: true,
            rebalance: trigger,
            ..current
        },
    )
}

/// The record that sets who places the replicas of `topic`. `None` if that is unchanged.
pub(super) fn set_placement_mode(
    topic: &TopicImage,
    mode: PlacementMode,
) -> Option<MetadataRecord> {
    (topic.placement_mode != mode).then_some(MetadataRecord::Placing {
        topic: topic.id,
        placing: mode,
    })
}
