//! The features of a cluster and their levels (KIP-584).
//!
//! A feature is at its highest level unless an operator has set another one. So a cluster that an
//! earlier release founded needs no step to get a new feature.

use std::ops::RangeInclusive;

use crate::image::Image;

/// A part of the protocol that has levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// 1: the consumer group protocol (KIP-848).
    Group,
    /// The release of Kafka whose behaviour clients find here; 33 is 4.4-IV2.
    Metadata,
    /// 1: share groups (KIP-932). 2: their dead letters (KIP-1191).
    Share,
    /// 1: streams groups (KIP-1071).
    Streams,
    /// 2: producers raise their epoch with each transaction (KIP-890).
    Transaction,
}

/// Whether an update may lower a feature's level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Downgrade {
    /// The level may go down.
    Allowed,
    /// A lower level is an error.
    Rejected,
}

impl Feature {
    /// Every feature, sorted by name.
    pub const ALL: [Feature; 5] = [
        Feature::Group,
        Feature::Metadata,
        Feature::Share,
        Feature::Streams,
        Feature::Transaction,
    ];

    /// Its name in Kafka.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Feature::Group => "group.version",
            Feature::Metadata => "metadata.version",
            Feature::Share => "share.version",
            Feature::Streams => "streams.version",
            Feature::Transaction => "transaction.version",
        }
    }

    /// The levels that this release supports.
    #[must_use]
    pub fn levels(self) -> RangeInclusive<i16> {
        match self {
            Feature::Group | Feature::Streams => 0..=1,
            Feature::Metadata => 33..=33,
            Feature::Share | Feature::Transaction => 0..=2,
        }
    }

    /// Its level in a cluster.
    #[must_use]
    pub fn level(self, image: &Image) -> i16 {
        let (lowest, highest) = self.levels().into_inner();
        image
            .features()
            .get(self.name())
            .map_or(highest, |level| (*level).clamp(lowest, highest))
    }

    /// Validates an `UpdateFeatures` request. Returns whether it changes the level, or why it is
    /// rejected. Unknown features are at level 0.
    pub fn check_update(
        image: &Image,
        name: &str,
        level: i16,
        downgrade: Downgrade,
    ) -> Result<bool, String> {
        let supported = Feature::ALL
            .into_iter()
            .find(|feature| feature.name() == name);
        let current = supported.map_or(0, |feature| feature.level(image));
        match supported.map(Feature::levels) {
            None if level != 0 => Err("Walser does not have this feature.".to_owned()),
            Some(levels) if !levels.contains(&level) => Err(format!(
                "Walser supports the levels {} to {}.",
                levels.start(),
                levels.end()
            )),
            _ if level < current && downgrade == Downgrade::Rejected => Err(format!(
                "It is at level {current}; ask for a downgrade to lower it."
            )),
            _ => Ok(level != current),
        }
    }
}
