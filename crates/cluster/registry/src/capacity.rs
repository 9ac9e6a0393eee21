//! The limits of the whole registry. A subject has no owner, so the per-user limit applies to a
//! *scope*: all subjects that one ACL allows.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use crate::error::{RegistryErrorCode, SchemaRegistryError};
use crate::limits::{STATE_BYTES_MAX, VERSIONS_MAX};
use crate::state::{ENTRY_BYTES, Registry};
use crate::stored::{SchemaBody, VersionEntry};

impl Registry {
    /// Fails if the registry cannot take another version, because of its limit on versions or on
    /// bytes.
    ///
    /// Subjects have no owner, so the per-user part of each limit applies to the request's *scope*:
    /// all subjects that the same prefixed ACL allows.
    pub(crate) fn require_version_capacity(&self) -> Result<(), SchemaRegistryError> {
        RegistryErrorCode::TOO_LARGE.ensure(
            self.versions_by_schema.len() < VERSIONS_MAX,
            format_args!("The registry has {VERSIONS_MAX} versions. Delete some permanently."),
        )?;
        RegistryErrorCode::TOO_LARGE.ensure(
            share::fits_user_limit((self.versions_by_schema.len(), VERSIONS_MAX), 1, || self.versions_in_scope().count()),
            format_args!("Subjects that the same ACL allows share a limit below the registry's {VERSIONS_MAX} versions, and have reached it. Delete some versions permanently."),
        )?;
        self.require_memory_capacity()
    }

    /// Fails if the registry has reached its limit on bytes.
    ///
    /// Subjects have no owner, so the per-user part of that limit applies to the request's *scope*:
    /// all subjects that the same prefixed ACL allows.
    pub(crate) fn require_memory_capacity(&self) -> Result<(), SchemaRegistryError> {
        RegistryErrorCode::TOO_LARGE.ensure(
            self.bytes < STATE_BYTES_MAX,
            format_args!(
                "The registry holds {STATE_BYTES_MAX} bytes. Delete some subjects permanently."
            ),
        )?;
        RegistryErrorCode::TOO_LARGE.ensure(
            share::fits_user_limit((self.bytes, STATE_BYTES_MAX), 1, || self.bytes_in_scope()),
            format_args!("Subjects that the same ACL allows share a limit below the registry's {STATE_BYTES_MAX} bytes, and have reached it. Delete some subjects permanently."),
        )
    }

    fn versions_in_scope(&self) -> impl Iterator<Item = (&String, &VersionEntry)> {
        self.acl_scope.iter().flat_map(|prefix| {
            let from = self
                .subjects
                .range::<String, _>((Included(prefix), Unbounded));
            let subjects = from.take_while(move |(subject, _)| subject.starts_with(prefix));
            subjects.flat_map(|(name, versions)| versions.values().map(move |entry| (name, entry)))
        })
    }

    /// The memory of the versions, schemas and settings in the current request's scope: the
    /// subjects with the prefix that one ACL allows.
    fn bytes_in_scope(&self) -> usize {
        let Some(prefix) = &self.acl_scope else {
            return 0;
        };
        // A version stores its subject's name in two maps.
        let version_sizes = self
            .versions_in_scope()
            .map(|(subject, _)| 2 * subject.len());
        let ids = BTreeSet::from_iter(self.versions_in_scope().map(|(_, entry)| entry.id));
        let schema_sizes = ids
            .into_iter()
            .map(|id| self.schema_body(id).map_or(0, SchemaBody::memory_bytes));
        let settings = self
            .settings
            .keys()
            .flatten()
            .filter(|subject| subject.starts_with(prefix));
        version_sizes
            .chain(schema_sizes)
            .chain(settings.map(String::len))
            .map(|bytes| ENTRY_BYTES + bytes)
            .sum()
    }
}
