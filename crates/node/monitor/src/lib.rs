//! Statistics about a node and its cluster, for metrics and for the console.
//!
//! [`requests`] counts what the front ends do. A [`NodeReport`] has the offsets, groups and disks
//! of one node, and a [`Survey`] joins the reports of all nodes. [`StatsHistory`] remembers a few
//! values of earlier surveys. [`metrics`] has the registry of everything that is exported.
//!
//! Invariants: nothing here reads records or changes the broker. Reports are made on request, so a
//! partition has no timer, task or series of its own.

mod history;
pub mod metrics;
pub mod process;
mod report;
pub mod requests;
mod survey;

pub use history::{LeaderChange, StatsHistory, TimeSeries};
pub use report::{
    DiskStats, GetReport, GroupDetail, GroupPosition, GroupStats, NodeReport, PartitionOffsets,
    collect_groups,
};
pub use survey::{NodeStats, PartitionCounts, Survey, TopicStats};
