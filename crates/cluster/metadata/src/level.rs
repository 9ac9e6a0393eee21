//! The cluster's version: a level that says which kinds of record all its nodes can read.
//!
//! Each node announces the levels that it knows, and the controller raises the cluster's level when
//! all can follow. It never falls. No feature checks the level: the controller withholds a record
//! that needs a higher one ([`Image::missing_level`]).

use serde::{Deserialize, Serialize};

use crate::image::Image;
use crate::record::MetadataRecord;

/// A version of the cluster. A release that adds a kind of record adds a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u16);

impl Level {
    /// Release 1.1.0, the lowest level at which a node serves. [`crate::legacy`] has those below.
    pub const OLDEST: Level = Level(10);
    /// The highest level that this release knows.
    pub const NEWEST: Level = Level::OLDEST;
}

impl std::fmt::Display for Level {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// The levels at which a node can work, both included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Levels {
    pub(crate) oldest: Level,
    pub(crate) newest: Level,
}

impl Levels {
    /// The levels that this release supports.
    pub(crate) const OWN: Levels = Levels { oldest: Level::OLDEST, newest: Level::NEWEST };
}

impl MetadataRecord {
    /// The lowest level at which this record may be written. A new kind gets its own arm.
    fn level(&self) -> Option<Level> {
        match self {
            // These found a cluster or raise its level, so no level comes before them.
            MetadataRecord::ClusterId { .. } | MetadataRecord::Level(_) => None,
            _ => Some(Level::OLDEST),
        }
    }
}

impl Image {
    /// The cluster's version.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level.unwrap_or_else(|| crate::legacy::unrecorded_level(self))
    }

    /// The level that `records` need, if the cluster is below it and they do not raise it.
    pub(crate) fn missing_level(&self, records: &[MetadataRecord]) -> Option<Level> {
        let raised = records.iter().filter_map(|record| match record {
            MetadataRecord::Level(level) => Some(*level),
            _ => None,
        });
        let reached = raised.fold(self.level(), Level::max);
        records.iter().filter_map(MetadataRecord::level).max().filter(|needed| *needed > reached)
    }
}
