//! The cluster's version: a level that says which records and messages all its nodes can read.
//!
//! Each node announces the levels that it knows, and the controller raises the cluster's level when all can follow. It never
//! falls. Code that writes a new record, or sends a new message, first asks [`Image::knows`](crate::Image::knows).

use serde::{Deserialize, Serialize};

/// A version of the cluster. A release that adds a record kind or a message between nodes adds a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Level(pub u16);

impl Level {
    /// Release 4ae1dc5.
    pub const FIRST: Level = Level(1);
    /// Release 4a70d7a: the cluster has an identity. The record of that identity stands for this level.
    pub const IDENTITY: Level = Level(2);
    /// Settings that all nodes share, and stored positions with their epochs.
    pub const CONTRACT: Level = Level(3);
    /// Each frame between gateways has a length.
    pub const FRAMES: Level = Level(4);
    /// Partitions can have records in a bucket.
    pub const TIERS: Level = Level(5);
    /// Topics can be mirrors.
    pub const MIRRORS: Level = Level(6);
    /// The metadata remembers that the cluster is secured, the sources of copies, the authors of routes, erased end users,
    /// retained dead letters and the names of deleted topics.
    pub const PROVENANCE: Level = Level(7);
    /// Nodes report their latencies, and the controller demotes a slow one.
    pub const LATENCIES: Level = Level(8);
    /// Leaders stream records to their followers, and name the partitions that commit nothing. The metadata has the time of the last backup,
    /// stream queues, operator policies, the parameters of virtual hosts, revoked keys, and the values of `admin.password`.
    /// Leaders ask their followers whether they have the cluster's bucket. A new coordinator announces its version of the metadata.
    /// A change of the policy names its author's login.
    pub const STREAMS: Level = Level(9);
    /// The highest level that this release knows.
    pub const NEWEST: Level = Level::STREAMS;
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
    pub(crate) const OWN: Levels = Levels::up_to(Level::NEWEST);

    pub(crate) const fn up_to(newest: Level) -> Levels {
        Levels { oldest: Level::FIRST, newest }
    }

    /// Reads the announcement that follows a message. Release 4a70d7a sends none.
    pub(crate) fn announced(bytes: &[u8]) -> Levels {
        postcard::from_bytes(bytes).unwrap_or(Levels::up_to(Level::IDENTITY))
    }

    pub(crate) fn contains(self, level: Level) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }
}
