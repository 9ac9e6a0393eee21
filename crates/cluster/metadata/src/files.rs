//! The quorum's files: log segments, the durable end of the log, what is committed, the vote, the
//! incarnation, and snapshots. The byte tables are in `docs/format/metadata.md`.
//!
//! All calls block. One dedicated thread ([`writer`]) writes the log and the vote. Snapshots are
//! written on a blocking thread of the runtime. Files are opened before the node serves requests.
//!
//! After a crash, everything that was acknowledged is still there. An append that was in progress
//! may be there in part and is truncated. Anything else that fails its checks is damage: the quorum
//! refuses to start and leaves the directory unchanged.

pub(crate) mod bytes;
pub(crate) mod committed;
pub(crate) mod durable_end;
pub(crate) mod entry;
pub(crate) mod error;
mod in_place;
pub(crate) mod incarnation;
pub(crate) mod log;
pub(crate) mod preallocation;
pub(crate) mod recovery;
pub(crate) mod segment;
pub(crate) mod snapshot;
pub(crate) mod vote;
pub(crate) mod writer;
