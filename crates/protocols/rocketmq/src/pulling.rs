//! The operations of consumers that divide the partitions among themselves, and pull from an
//! offset.
//!
//! Their members, filters and locks are at the group's coordinator. A message that fails is copied
//! to the group's retry topic, or becomes a dead letter. docs/design/rocketmq-remoting.md has the
//! reasons.

mod member_lists;
mod reading;
pub(crate) mod retries;
