//! Statistics about a node and its cluster, for metrics and for the console.
//!
//! [`requests`] counts what the front ends do. A [`Report`] has the offsets, groups and disks of one node, and a
//! [`Survey`] joins the reports of all nodes. [`History`] remembers a few values of earlier surveys.
//! [`metrics`] has the registry of everything that is exported.
//!
//! Invariants: nothing here reads records or changes the broker. Reports are made on request, so a partition
//! has no timer, task or series of its own.

mod history;
pub mod metrics;
pub mod process;
mod report;
pub mod requests;
mod survey;

pub use history::{Election, History, Series};
pub use report::{Disk, Extent, GetReport, Group, Position, Report, groups};
pub use survey::{NodeFigures, ReplicaCounts, Survey, TopicFigures};
