//! The connections for fetches from one node of the source.

use client::Connection;

use crate::fetch_group::Traffic;

/// A node responds in the order of the requests, so on a single connection the quiet partitions'
/// long poll would delay the active ones.
pub(super) struct FetchConnections {
    pub(super) active: Connection,
    pub(super) quiet: Connection,
}

impl FetchConnections {
    pub(super) fn for_traffic(&self, traffic: Traffic) -> &Connection {
        match traffic {
            Traffic::Active => &self.active,
            Traffic::Quiet => &self.quiet,
        }
    }

    /// The connection that fetches with this `traffic` do not use.
    pub(super) fn other_than(&self, traffic: Traffic) -> &Connection {
        match traffic {
            Traffic::Active => &self.quiet,
            Traffic::Quiet => &self.active,
        }
    }

    pub(super) fn is_any_lost(&self) -> bool {
        self.active.is_lost() || self.quiet.is_lost()
    }
}
