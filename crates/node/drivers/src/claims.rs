//! Claims: the offsets of a partition that its readers (groups, queues and MQTT sessions) have not
//! finished.
//!
//! Readers keep their progress in the shards of internal topics, on any node. A partition's leader
//! collects their claims before it deletes records that no person has asked it to delete
//! (docs/design/claims.md). It keeps everything while a shard does not respond.

pub(crate) mod needs;
mod report;

pub use report::{Claimant, ClaimsReport};
pub(crate) use report::{FindClaims, NodeClaims, PartitionKey};
