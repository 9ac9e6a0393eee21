//! A partition's records in a bucket (docs/format/bucket.md).
//!
//! An [`RemoteObject`] has some megabytes of batches. A [`Manifest`] lists the objects of a
//! [`RemotePartition`]. Neither ever changes, and both are named after their content. The
//! [`RemoteLogCache`] downloads objects for readers.
//!
//! Deliberately absent: who may upload or delete what. Tiered storage and backups decide that.

mod cache;
mod chain;
mod folder;
mod manifest;
mod object;
pub mod seal;

pub use cache::{CacheMiss, Download, MissingPart, ReadFailure, RemoteLogCache};
pub use folder::{MARKER_BYTES_MAX, RemotePartition, cluster_marker_key};
pub use manifest::{Manifest, ManifestEntry};
pub use object::{OBJECT_BYTES, ObjectBuilder, RemoteObject};

#[cfg(test)]
mod tests;
