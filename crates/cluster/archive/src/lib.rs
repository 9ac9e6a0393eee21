//! A partition's records in a bucket (docs/format/bucket.md).
//!
//! An [`Object`] has some megabytes of batches. A [`Manifest`] lists the objects of a [`Folder`]. Neither ever changes, and
//! both are named after their content. The [`Cache`] downloads objects for readers.
//!
//! Deliberately absent: who may upload or delete what. Tiered storage and backups decide that.

mod cache;
mod chain;
mod folder;
mod manifest;
mod object;
pub mod seal;

pub use cache::{Cache, CacheMiss, Download, Loss, MissingPart};
pub use folder::{Folder, MARKER_BYTES_MAX, marker_of};
pub use manifest::{Entry, Manifest};
pub use object::{Draft, OBJECT_BYTES, Object};

#[cfg(test)]
mod tests;
