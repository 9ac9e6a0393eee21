//! Registers and deletes versions. Each request checks everything before it writes its first
//! record.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::call::{DeletedFilter, Deletion, VersionSelector};
use crate::error::{RegistryErrorCode, SchemaRegistryError};
use crate::limits::{SUBJECT_SCHEMAS_BYTES_MAX, SUBJECT_VERSIONS_MAX};
use crate::reading::{VersionWithEntry, subject_not_found};
use crate::request::{CompatibilityStamp, Reply, SchemaDraft, VersionsToCompare};
use crate::state::Registry;
use crate::stored::{Key, Schema, SchemaBody, Settings, Value, VersionEntry};
use crate::views::{Level, Mode};

impl Registry {
    /// Adds the parsed schema `draft` as a new version of `subject`, or returns the version that
    /// has it already.
    ///
    /// The registry cannot check compatibility itself. `checked` names the versions that the caller
    /// has compared the draft with. If the subject's compatibility level needs other ones, this
    /// writes nothing and replies with the versions to compare. Without `checked`, it never writes,
    /// so that every write is conditional.
    pub(crate) fn register(
        &mut self,
        now_ms: i64,
        subject: &str,
        draft: SchemaDraft,
        checked: Option<&CompatibilityStamp>,
    ) -> Result<Reply, SchemaRegistryError> {
        let mode = self.effective_mode(Some(subject));
        let is_import = mode == Mode::Import;
        if let Some(existing) = self.existing_version(subject, &draft, mode)? {
            return self.version_view(subject, existing).map(Reply::Version);
        }

        if let Some(checked) = checked
            && let Some(deleted @ (version, _)) =
                self.find_by_digest(subject, &draft.digest, DeletedFilter::Deleted)
            && version > checked.last_version
            && draft.version.is_none_or(|requested| requested == version)
        {
            // The version was registered and deleted while this request was under way, so a
            // repetition must not bring it back.
            return self.version_view(subject, deleted).map(Reply::Version);
        }
        self.require_writable(Some(subject))?;

        let (id, version) = if is_import {
            self.imported_id_and_version(subject, &draft)?
        } else {
            self.next_id_and_version(subject, &draft)?
        };
        let (level, to_compare) = self.versions_to_compare(subject);
        let needs_no_check = is_import || level == Level::None || to_compare.is_empty();
        let stamp = self.compatibility_stamp(subject, level, &to_compare);
        match checked {
            None if needs_no_check => {
                return Ok(Reply::Earlier(VersionsToCompare {
                    stamp,
                    versions: Vec::new(),
                }));
            }
            Some(compared)
                if needs_no_check || (compared.level, &compared.ids) == (level, &stamp.ids) => {}
            _ => return self.reply_with_versions_to_compare(subject, None),
        }

        for (reference, id) in draft.definition.references.iter().zip(&draft.referred) {
            let referenced = self.find_version(
                &reference.subject,
                VersionSelector::Number(reference.version),
                self.referable_versions(subject),
            );
            RegistryErrorCode::BAD_SCHEMA.ensure(
                referenced.is_ok_and(|(_, entry)| entry.id == *id),
                format_args!(
                    "Invalid schema: its reference '{}' has just been deleted.",
                    reference.name
                ),
            )?;
        }

        self.require_version_capacity()?;
        let sizes = self
            .versions(subject, DeletedFilter::All)
            .map(|(_, entry)| {
                self.schema_body(entry.id)
                    .map_or(0, SchemaBody::memory_bytes)
            });
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        RegistryErrorCode::TOO_LARGE.ensure(
            count < SUBJECT_VERSIONS_MAX && bytes < SUBJECT_SCHEMAS_BYTES_MAX,
            format_args!("A subject may have {SUBJECT_VERSIONS_MAX} versions and {SUBJECT_SCHEMAS_BYTES_MAX} bytes. Delete some permanently."),
        )?;
        if self
            .schemas
            .get(&id)
            .is_none_or(|schema| schema.body.is_none())
        {
            let schema = self.to_stored_schema(id, draft)?;
            self.write(Key::Schema(id), Some(Value::Schema(schema)));
        }

        let entry = VersionEntry {
            id,
            registered_ms: now_ms,
            is_deleted: false,
        };
        self.write(
            Key::Version(subject.to_owned(), version),
            Some(Value::Version(entry)),
        );
        // As in Confluent's registry, the new version replaces soft-deleted ones of the same
        // schema.
        let replaced =
            self.versions(subject, DeletedFilter::Deleted)
                .filter(|(version, deleted_entry)| {
                    !is_import
                        && deleted_entry.id == id
                        && self.referrers_of(subject, *version).next().is_none()
                });
        for (version, _) in Vec::from_iter(replaced) {
            self.write(Key::Version(subject.to_owned(), version), None);
        }
        self.version_view(subject, (version, entry))
            .map(Reply::Version)
    }

    /// Reserves all schema ids up to `id` for imports, so that the registry assigns none of them.
    pub(crate) fn reserve_ids(&mut self, id: i32) -> Result<Reply, SchemaRegistryError> {
        if id > self.id_max {
            self.require_writable(None)?;
            self.write(Key::Reserved, Some(Value::Reserved(id)));
        }
        Ok(Reply::Numbers(vec![id]))
    }

    /// The versions that a new one may refer to. An import also brings soft-deleted versions, with
    /// their references.
    pub(crate) fn referable_versions(&self, subject: &str) -> DeletedFilter {
        if self.effective_mode(Some(subject)) == Mode::Import {
            DeletedFilter::All
        } else {
            DeletedFilter::Live
        }
    }

    /// Finds the version of `subject` that already has the schema of `draft`, so that nothing has
    /// to be registered. An import that names a version number matches only that version.
    ///
    /// Outside an import, fails if the subject has the schema under another id than the caller's.
    fn existing_version(
        &self,
        subject: &str,
        draft: &SchemaDraft,
        mode: Mode,
    ) -> Result<Option<VersionWithEntry>, SchemaRegistryError> {
        let requested_id = draft.definition.id;
        let is_import = mode == Mode::Import;
        if is_import && let Some(version) = draft.version {
            let is_same = |entry: &VersionEntry| {
                entry.id == requested_id
                    && self
                        .schemas
                        .get(&requested_id)
                        .is_some_and(|schema| schema.digest == draft.digest)
            };
            return Ok(self
                .version_entry(subject, version)
                .filter(is_same)
                .map(|entry| (version, entry)));
        }
        match self.find_by_digest(subject, &draft.digest, DeletedFilter::Live) {
            // The id 0 means that the caller has chosen none. An import may bring the same schema
            // under another id.
            Some((_, entry)) if requested_id != 0 && requested_id != entry.id && is_import => {
                Ok(None)
            }
            Some((_, entry)) if requested_id != 0 && requested_id != entry.id => {
                Err(RegistryErrorCode::OTHER_ID.with_message(format_args!(
                    "The subject has this schema with the id {}, not {requested_id}.",
                    entry.id
                )))
            }
            existing => Ok(existing),
        }
    }

    fn next_version(&self, subject: &str) -> Result<i32, SchemaRegistryError> {
        let last = self
            .versions(subject, DeletedFilter::All)
            .next_back()
            .map_or(0, |(version, _)| version);
        last.checked_add(1).ok_or_else(|| {
            RegistryErrorCode::TOO_LARGE.with_message("The subject has no version number left.")
        })
    }

    /// Chooses the schema id and the version number of a new version outside an import. A schema
    /// that the registry knows keeps its id.
    fn next_id_and_version(
        &self,
        subject: &str,
        draft: &SchemaDraft,
    ) -> Result<(i32, i32), SchemaRegistryError> {
        RegistryErrorCode::NOT_PERMITTED.ensure(
            // The id 0 means that the caller has chosen none.
            draft.definition.id == 0,
            format_args!(
                "Subject {subject} is not in import mode, so the registry chooses the id."
            ),
        )?;

        let version = self.next_version(subject)?;
        RegistryErrorCode::BAD_SCHEMA.ensure(
            draft.version.is_none_or(|requested| requested == version),
            format_args!(
                "Version is not one more than previous version. The next one is {version}."
            ),
        )?;
        let same_schema = self
            .by_digest
            .range((draft.digest, 0)..=(draft.digest, i32::MAX))
            .next();
        let id = same_schema
            .map(|(_, id)| *id)
            .or(self.id_max.checked_add(1));
        Ok((
            id.ok_or_else(|| {
                RegistryErrorCode::TOO_LARGE.with_message("The registry has no id left.")
            })?,
            version,
        ))
    }

    /// Checks the schema id and the version number that an import asks for, and returns them.
    /// Neither may belong to another schema.
    fn imported_id_and_version(
        &self,
        subject: &str,
        draft: &SchemaDraft,
    ) -> Result<(i32, i32), SchemaRegistryError> {
        let id = draft.definition.id;
        RegistryErrorCode::NOT_PERMITTED.ensure(
            id > 0,
            format_args!("Subject {subject} is in import mode, so a schema needs an id."),
        )?;
        RegistryErrorCode::NOT_PERMITTED.ensure(
            // An id stands for one schema for ever, even after a permanent deletion.
            self.schemas
                .get(&id)
                .is_none_or(|schema| schema.digest == draft.digest),
            format_args!(
                "Overwrite new schema with id {id} is not permitted: another schema has or had it."
            ),
        )?;

        let version = draft
            .version
            .map_or_else(|| self.next_version(subject), Ok)?;
        RegistryErrorCode::NOT_PERMITTED.ensure(
            self.version_entry(subject, version).is_none(),
            format_args!("Version {version} of subject {subject} has another schema."),
        )?;
        Ok((id, version))
    }

    /// Builds the stored form of a parsed schema. Its GUID is the one that the id had before, else
    /// the caller's, else derived from the digest. Fails if another schema has or had that GUID.
    fn to_stored_schema(
        &self,
        id: i32,
        SchemaDraft {
            definition,
            digest,
            written_out: inlined_digest,
            referred: referenced_ids,
            ..
        }: SchemaDraft,
    ) -> Result<Schema, SchemaRegistryError> {
        let derived = Uuid::from_bytes(digest.first_chunk().copied().unwrap_or_default());
        let guid = self
            .schemas
            .get(&id)
            .map(|schema| schema.guid)
            .or(definition.guid)
            .unwrap_or(derived);
        let mut ids_with_guid = self.by_guid.range((guid, 0)..=(guid, i32::MAX));
        RegistryErrorCode::NOT_PERMITTED.ensure(
            ids_with_guid.all(|(_, other_id)| {
                self.schemas
                    .get(other_id)
                    .is_some_and(|schema| schema.digest == digest)
            }),
            format_args!("Another schema has or had the GUID {guid}."),
        )?;

        let body = SchemaBody {
            format: definition.schema_type,
            text: definition.schema,
            references: definition
                .references
                .into_iter()
                .zip(referenced_ids)
                .collect(),
            metadata: definition.metadata.map(|metadata| metadata.to_string()),
            inlined_digest,
        };
        Ok(Schema {
            digest,
            guid,
            body: Some(body),
        })
    }

    /// Deletes all versions of a subject, softly or permanently. A permanent deletion needs a soft
    /// one first.
    pub(crate) fn delete_subject(
        &mut self,
        subject: &str,
        deletion: Deletion,
    ) -> Result<Reply, SchemaRegistryError> {
        if !self.subjects.contains_key(subject) {
            return Err(subject_not_found(subject));
        }

        let live = Vec::from_iter(self.versions(subject, DeletedFilter::Live));
        let targets = match (deletion, live.is_empty()) {
            (Deletion::Soft, false) => live,
            (Deletion::Permanent, true) => self.versions(subject, DeletedFilter::All).collect(),
            (Deletion::Soft, true) => {
                return Err(RegistryErrorCode::SUBJECT_DELETED.with_message(format_args!(
                    "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently."
                )));
            }
            (Deletion::Permanent, false) => {
                return Err(RegistryErrorCode::SUBJECT_NOT_DELETED.with_message(format_args!(
                    "Subject '{subject}' was not deleted first before being permanently deleted."
                )));
            }
        };
        self.delete_versions(subject, &targets, deletion)
    }

    /// Deletes one version of a subject, softly or permanently. A permanent deletion needs a soft
    /// one first.
    pub(crate) fn delete_version(
        &mut self,
        subject: &str,
        version: i32,
        deletion: Deletion,
    ) -> Result<Reply, SchemaRegistryError> {
        let permanent = deletion == Deletion::Permanent;
        let (_, entry) = self.find_version(
            subject,
            VersionSelector::Number(version),
            DeletedFilter::All,
        )?;
        RegistryErrorCode::VERSION_DELETED.ensure(
            permanent || !entry.is_deleted,
            format_args!("Subject '{subject}' Version {version} was soft deleted. Set permanent=true to delete permanently."),
        )?;
        RegistryErrorCode::VERSION_NOT_DELETED.ensure(
            !permanent || entry.is_deleted,
            format_args!("Subject '{subject}' Version {version} was not deleted first before being permanently deleted."),
        )?;
        self.delete_versions(subject, &[(version, entry)], deletion)
    }

    /// Deletes the versions `targets`, softly or permanently. Fails if a schema that stays refers
    /// to one of them. Drops the text of a schema that no version has any more, and the subject's
    /// settings with its last live version.
    fn delete_versions(
        &mut self,
        subject: &str,
        targets: &[VersionWithEntry],
        deletion: Deletion,
    ) -> Result<Reply, SchemaRegistryError> {
        let permanent = deletion == Deletion::Permanent;
        self.require_writable(Some(subject))?;
        let versions = BTreeSet::from_iter(targets.iter().map(|(version, _)| *version));
        // A soft-deleted schema can still be read by its id, so the versions that it refers to
        // cannot be deleted permanently.
        let is_retained = |id: &i32| {
            self.versions_with_schema(*id).any(|(usage, is_deleted)| {
                (permanent || !is_deleted)
                    && !(usage.subject == subject && versions.contains(&usage.version))
            })
        };

        for version in &versions {
            if let Some(id) = self.referrers_of(subject, *version).find(is_retained) {
                return Err(RegistryErrorCode::REFERENCED.with_message(format_args!(
                    "One or more references exist to version {version} of subject '{subject}'. Delete the schema with the id {id} first."
                )));
            }
        }

        for (version, entry) in targets {
            let value = (!permanent).then_some(Value::Version(VersionEntry {
                is_deleted: true,
                ..*entry
            }));
            self.write(Key::Version(subject.to_owned(), *version), value);
            let is_unused = self.versions_with_schema(entry.id).next().is_none();
            if is_unused && let Some(&Schema { digest, guid, .. }) = self.schemas.get(&entry.id) {
                self.write(
                    Key::Schema(entry.id),
                    Some(Value::Schema(Schema {
                        digest,
                        guid,
                        body: None,
                    })),
                );
            }
        }

        // An import continues after a version that it has deleted, so the subject keeps its mode.
        let has_no_live_version = self.versions(subject, DeletedFilter::Live).next().is_none();
        if !permanent && has_no_live_version && self.effective_mode(Some(subject)) != Mode::Import {
            self.store_settings(Some(subject.to_owned()), Settings::default());
        }
        Ok(Reply::Numbers(versions.into_iter().collect()))
    }
}
