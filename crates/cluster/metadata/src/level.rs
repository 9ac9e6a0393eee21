//! The cluster's version: a level that says which kinds of record all its nodes can read.
//!
//! Each node announces the levels that it knows, and the controller raises the cluster's level when
//! all can follow. It never falls. No feature checks the level: the controller withholds a record
//! that needs a higher one (`level_gate`).

use serde::{Deserialize, Serialize};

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
pub(crate) struct LevelRange {
    pub(crate) oldest: Level,
    pub(crate) newest: Level,
}

impl LevelRange {
    /// The levels that this release supports.
    pub(crate) const SUPPORTED: LevelRange = LevelRange {
        oldest: Level::OLDEST,
        newest: Level::NEWEST,
    };
}
