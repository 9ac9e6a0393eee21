//! The limits of the whole registry. A subject has no owner, so the per-user limit applies to a *scope*: all subjects that one ACL
//! allows.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use crate::limits::{STATE_BYTES_MAX, VERSIONS_MAX};
use crate::refusal::{Code, Refusal};
use crate::state::{ENTRY_BYTES, Registry};
use crate::stored::{Body, Entry};

impl Registry {
    /// Fails if the registry, or the scope of the current request, has no room for another version.
    pub(crate) fn require_room_for_version(&self) -> Result<(), Refusal> {
        Code::TOO_LARGE.unless(
            self.uses.len() < VERSIONS_MAX,
            format_args!("The registry has {VERSIONS_MAX} versions. Delete some permanently."),
        )?;
        Code::TOO_LARGE.unless(
            share::admits((self.uses.len(), VERSIONS_MAX), 1, || self.versions_in_scope().count()),
            format_args!("Subjects that the same ACL allows share a limit below the registry's {VERSIONS_MAX} versions, and have reached it. Delete some versions permanently."),
        )?;
        self.require_room()
    }

    /// Fails if the registry, or the scope of the current request, has reached its limit of bytes.
    pub(crate) fn require_room(&self) -> Result<(), Refusal> {
        Code::TOO_LARGE.unless(
            self.bytes < STATE_BYTES_MAX,
            format_args!(
                "The registry holds {STATE_BYTES_MAX} bytes. Delete some subjects permanently."
            ),
        )?;
        Code::TOO_LARGE.unless(
            share::admits((self.bytes, STATE_BYTES_MAX), 1, || self.bytes_in_scope()),
            format_args!("Subjects that the same ACL allows share a limit below the registry's {STATE_BYTES_MAX} bytes, and have reached it. Delete some subjects permanently."),
        )
    }

    fn versions_in_scope(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.scope.iter().flat_map(|prefix| {
            let from = self.subjects.range::<String, _>((Included(prefix), Unbounded));
            let subjects = from.take_while(move |it| it.0.starts_with(prefix));
            subjects.flat_map(|(name, versions)| versions.values().map(move |it| (name, it)))
        })
    }

    /// The memory of the versions, schemas and settings in the scope of the current request.
    fn bytes_in_scope(&self) -> usize {
        let Some(prefix) = &self.scope else { return 0 };
        let versions = self.versions_in_scope().map(|(subject, _)| 2 * subject.len());
        let ids = BTreeSet::from_iter(self.versions_in_scope().map(|(_, entry)| entry.id));
        let schemas = ids.into_iter().map(|id| self.body(id).map_or(0, Body::bytes));
        let settings = self.settings.keys().flatten().filter(|it| it.starts_with(prefix));
        versions.chain(schemas).chain(settings.map(String::len)).map(|it| ENTRY_BYTES + it).sum()
    }
}
