//! The requests that change nothing, apart from those about settings.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::call::{DeletedFilter, VersionSelector};
use crate::error::{RegistryErrorCode, SchemaRegistryError};
use crate::limits::{ANSWER_BYTES_MAX, IMPORTS_BYTES_MAX, IMPORTS_MAX};
use crate::request::{CompatibilityStamp, Digest, Reply, ResolvedReferences, VersionsToCompare};
use crate::schema_id::SchemaId;
use crate::state::Registry;
use crate::stored::{SchemaBody, VersionEntry};
use crate::views::{
    Import, Level, Reference, SchemaDefinition, SchemaWithImports, SubjectVersionRef, Version,
};

/// A version's number, and what is stored about it.
pub(crate) type VersionWithEntry = (i32, VersionEntry);

impl DeletedFilter {
    /// Whether a version counts.
    #[must_use]
    pub fn includes(self, is_deleted: bool) -> bool {
        self == DeletedFilter::All || is_deleted == (self == DeletedFilter::Deleted)
    }
}

pub(crate) fn subject_not_found(subject: &str) -> SchemaRegistryError {
    RegistryErrorCode::NO_SUBJECT.with_message(format_args!("Subject '{subject}' not found."))
}

fn schema_not_found(schema_id: SchemaId) -> SchemaRegistryError {
    RegistryErrorCode::NO_SCHEMA.with_message(format_args!("Schema {schema_id} not found."))
}

/// The schemas that some references lead to, while they are collected.
#[derive(Default)]
struct ImportSet {
    imports: Vec<Import>,
    subjects: BTreeSet<String>,
    ids_by_name: BTreeMap<String, i32>,
    bytes: usize,
}

impl Registry {
    /// The versions of a subject, the oldest first. `filter` says whether soft-deleted ones count.
    pub(crate) fn versions(
        &self,
        subject: &str,
        filter: DeletedFilter,
    ) -> impl DoubleEndedIterator<Item = VersionWithEntry> {
        let entries = self.subjects.get(subject).into_iter().flatten();
        entries
            .filter(move |(_, entry)| filter.includes(entry.is_deleted))
            .map(|(version, entry)| (*version, *entry))
    }

    pub(crate) fn version_entry(&self, subject: &str, version: i32) -> Option<VersionEntry> {
        self.subjects.get(subject)?.get(&version).copied()
    }

    /// The version numbers of a subject. `filter` says whether soft-deleted ones count. Fails if
    /// there are none, unless only deleted ones were requested of a subject that exists.
    pub(crate) fn version_numbers(
        &self,
        subject: &str,
        filter: DeletedFilter,
    ) -> Result<Vec<i32>, SchemaRegistryError> {
        let numbers = Vec::from_iter(self.versions(subject, filter).map(|(version, _)| version));
        let exists = !numbers.is_empty()
            || filter == DeletedFilter::Deleted && self.subjects.contains_key(subject);
        if exists {
            Ok(numbers)
        } else {
            Err(subject_not_found(subject))
        }
    }

    /// Finds a numbered or the latest version of a subject. `filter` says whether soft-deleted
    /// versions count.
    pub(crate) fn find_version(
        &self,
        subject: &str,
        selector: VersionSelector,
        filter: DeletedFilter,
    ) -> Result<VersionWithEntry, SchemaRegistryError> {
        let latest = self
            .versions(subject, filter)
            .next_back()
            .ok_or_else(|| subject_not_found(subject))?;
        let VersionSelector::Number(version) = selector else {
            return Ok(latest);
        };
        let entry = self
            .version_entry(subject, version)
            .filter(|entry| filter.includes(entry.is_deleted));
        entry.map(|entry| (version, entry)).ok_or_else(|| {
            RegistryErrorCode::NO_VERSION.with_message(format_args!("Version {version} not found."))
        })
    }

    /// Finds the newest version of `subject` whose schema has this digest. Failing that, the newest
    /// whose schema has it once its references are inlined.
    pub(crate) fn find_by_digest(
        &self,
        subject: &str,
        digest: &Digest,
        filter: DeletedFilter,
    ) -> Option<VersionWithEntry> {
        let is_same = |(_, entry): &VersionWithEntry| {
            self.schemas
                .get(&entry.id)
                .is_some_and(|schema| schema.digest == *digest)
        };
        let is_same_inlined = |(_, entry): &VersionWithEntry| {
            self.schema_body(entry.id)
                .is_ok_and(|body| body.inlined_digest == Some(*digest))
        };
        let versions = || self.versions(subject, filter);
        versions()
            .rfind(is_same)
            .or_else(|| versions().rfind(is_same_inlined))
    }

    /// Replies with the version of `subject` whose schema has this digest.
    pub(crate) fn look_up(
        &self,
        subject: &str,
        digest: &Digest,
        filter: DeletedFilter,
    ) -> Result<Reply, SchemaRegistryError> {
        // An unknown subject has another error than an unknown schema.
        self.find_version(subject, VersionSelector::Latest, filter)?;
        let matching = self.find_by_digest(subject, digest, filter);
        let matching = matching
            .ok_or_else(|| RegistryErrorCode::NO_SCHEMA.with_message("Schema not found."))?;
        self.version_view(subject, matching).map(Reply::Version)
    }

    /// Replies with the newest version of `subject` whose metadata has all `properties`.
    pub(crate) fn look_up_by_metadata(
        &self,
        subject: &str,
        properties: &[(String, String)],
        filter: DeletedFilter,
    ) -> Result<Reply, SchemaRegistryError> {
        // An unknown subject has another error than unknown metadata.
        self.find_version(subject, VersionSelector::Latest, filter)?;
        let has_all = |metadata: &str| {
            let metadata: serde_json::Value = serde_json::from_str(metadata).unwrap_or_default();
            properties
                .iter()
                .all(|(key, value)| metadata["properties"][key] == *value)
        };
        let matching = self.versions(subject, filter).rfind(|(_, entry)| {
            self.schema_body(entry.id)
                .is_ok_and(|body| body.metadata.as_deref().is_some_and(has_all))
        });
        let matching = matching.ok_or_else(|| {
            RegistryErrorCode::NO_SCHEMA.with_message("No version has this metadata.")
        })?;
        self.version_view(subject, matching).map(Reply::Version)
    }

    pub(crate) fn schema_body(&self, id: i32) -> Result<&SchemaBody, SchemaRegistryError> {
        let body = self
            .schemas
            .get(&id)
            .and_then(|schema| schema.body.as_ref());
        body.ok_or_else(|| schema_not_found(SchemaId::Id(id)))
    }

    /// The schema `id` as Confluent's API shows it. Fails if it does not exist, or was deleted
    /// permanently.
    fn definition(&self, id: i32) -> Result<SchemaDefinition, SchemaRegistryError> {
        let body = self.schema_body(id)?;
        Ok(SchemaDefinition {
            id,
            guid: self.schemas.get(&id).map(|schema| schema.guid),
            schema_type: body.format,
            references: body
                .references
                .iter()
                .map(|(reference, _)| reference.clone())
                .collect(),
            metadata: body
                .metadata
                .as_deref()
                .and_then(|json| serde_json::from_str(json).ok()),
            rule_set: None,
            schema: body.text.clone(),
        })
    }

    /// Builds the reply for one version of a subject, with the definition of its schema.
    pub(crate) fn version_view(
        &self,
        subject: &str,
        (version, entry): VersionWithEntry,
    ) -> Result<Version, SchemaRegistryError> {
        Ok(Version {
            subject: subject.to_owned(),
            version,
            definition: self.definition(entry.id)?,
            ts: Some(entry.registered_ms),
            deleted: entry.is_deleted,
        })
    }

    fn subjects_with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> {
        let from = self
            .subjects
            .range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(subject, _)| subject)
            .take_while(move |subject| subject.starts_with(prefix))
    }

    /// Replies with the subjects that begin with `prefix`. A subject counts as soft-deleted if it
    /// has no live version.
    pub(crate) fn list_subjects(&self, prefix: &str, filter: DeletedFilter) -> Reply {
        let is_deleted = |name: &str| {
            self.versions(name, DeletedFilter::Live)
                .next_back()
                .is_none()
        };
        Reply::Names(
            self.subjects_with_prefix(prefix)
                .filter(|subject| filter.includes(is_deleted(subject)))
                .cloned()
                .collect(),
        )
    }

    /// Lists the versions of all subjects with this prefix, or only the latest of each. The reply
    /// has subjects and version numbers, without schemas.
    pub(crate) fn list_versions(
        &self,
        prefix: &str,
        filter: DeletedFilter,
        latest_only: bool,
    ) -> Reply {
        let mut version_refs = Vec::new();
        for subject in self.subjects_with_prefix(prefix) {
            let mut versions = self.versions(subject, filter);
            let with_subject = |(version, _)| SubjectVersionRef {
                subject: subject.clone(),
                version,
            };
            if latest_only {
                version_refs.extend(versions.next_back().map(with_subject));
            } else {
                version_refs.extend(versions.map(with_subject));
            }
        }
        Reply::Uses(version_refs)
    }

    /// Replies with those of the `requested` versions that still exist, with their schemas. Fails
    /// if the response would be too large.
    pub(crate) fn get_versions(
        &self,
        requested: &[SubjectVersionRef],
    ) -> Result<Reply, SchemaRegistryError> {
        let mut versions = Vec::new();
        let mut bytes = 0;
        for SubjectVersionRef { subject, version } in requested {
            let Some(entry) = self.version_entry(subject, *version) else {
                continue;
            };
            // The schema's record may have been lost to damage in the log.
            let Ok(body) = self.schema_body(entry.id) else {
                continue;
            };
            bytes += body.memory_bytes();
            RegistryErrorCode::TOO_LARGE.ensure(
                bytes <= ANSWER_BYTES_MAX,
                format_args!(
                    "The schemas have more than {ANSWER_BYTES_MAX} bytes. Ask with a lower limit."
                ),
            )?;
            versions.push(self.version_view(subject, (*version, entry))?);
        }
        Ok(Reply::Versions(versions))
    }

    /// The versions that have the schema `id`, and whether each is soft-deleted.
    pub(crate) fn versions_with_schema(
        &self,
        id: i32,
    ) -> impl Iterator<Item = (&SubjectVersionRef, bool)> {
        // The index is sorted by schema id; start at the lowest possible entry for `id`.
        let from = self.versions_by_schema.range(
            (
                id,
                SubjectVersionRef {
                    subject: String::new(),
                    version: 0,
                },
            )..,
        );
        from.take_while(move |(schema_id, _)| *schema_id == id)
            .map(|(_, usage)| {
                let entry = self.version_entry(&usage.subject, usage.version);
                (usage, entry.is_some_and(|entry| entry.is_deleted))
            })
    }

    /// The ids of the schemas that refer to a version.
    pub(crate) fn referrers_of(&self, subject: &str, version: i32) -> impl Iterator<Item = i32> {
        let target = SubjectVersionRef {
            subject: subject.to_owned(),
            version,
        };
        self.referrers
            .range((target.clone(), 0)..=(target, i32::MAX))
            .map(|(_, id)| *id)
    }

    /// Replies with the ids of the schemas that refer to a version, and have a version that is not
    /// soft-deleted.
    pub(crate) fn live_referrers(
        &self,
        subject: &str,
        selector: VersionSelector,
    ) -> Result<Reply, SchemaRegistryError> {
        let (version, _) = self.find_version(subject, selector, DeletedFilter::All)?;
        let ids = self.referrers_of(subject, version);
        Ok(Reply::Numbers(
            ids.filter(|id| {
                self.versions_with_schema(*id)
                    .any(|(_, is_deleted)| !is_deleted)
            })
            .collect(),
        ))
    }

    /// Replies with the ids and GUIDs of a subject's live versions.
    pub(crate) fn live_schema_ids(&self, subject: &str) -> Reply {
        let schema_ids =
            self.versions(subject, DeletedFilter::Live)
                .flat_map(|(_, VersionEntry { id, .. })| {
                    self.schemas
                        .get(&id)
                        .map(|schema| SchemaId::Guid(schema.guid))
                        .into_iter()
                        .chain([SchemaId::Id(id)])
                });
        Reply::Marks(schema_ids.collect())
    }

    /// Replies with the schema that an id or GUID names, with the versions that have it, and
    /// optionally with its imports: all schemas that its references lead to.
    pub(crate) fn get_schema(
        &self,
        schema_id: SchemaId,
        with_imports: bool,
    ) -> Result<Reply, SchemaRegistryError> {
        let id = match schema_id {
            SchemaId::Id(id) => id,
            SchemaId::Guid(guid) => {
                // An import can bring one schema under several ids, and some may be deleted
                // permanently.
                let mut ids = self
                    .by_guid
                    .range((guid, 0)..=(guid, i32::MAX))
                    .map(|(_, id)| *id);
                ids.find(|id| self.schema_body(*id).is_ok())
                    .ok_or_else(|| schema_not_found(schema_id))?
            }
        };

        let references = if with_imports {
            &self.schema_body(id)?.references[..]
        } else {
            &[]
        };
        let ImportSet {
            imports, subjects, ..
        } = self.collect_imports(references)?;
        Ok(Reply::Schema {
            bundle: SchemaWithImports {
                definition: self.definition(id)?,
                imports,
            },
            uses: self
                .versions_with_schema(id)
                .map(|(usage, is_deleted)| (usage.clone(), is_deleted))
                .collect(),
            subjects: subjects.into_iter().collect(),
        })
    }

    /// Resolves the references of a schema that is submitted to `subject`. Pins each to a version
    /// and a schema id, and collects the imports: all schemas that they lead to.
    pub(crate) fn resolve_references(
        &self,
        subject: &str,
        references: Vec<Reference>,
    ) -> Result<Reply, SchemaRegistryError> {
        let with_id = |reference: Reference| {
            // In Confluent's API, the version -1 is the latest.
            let selector = if reference.version == -1 {
                VersionSelector::Latest
            } else {
                VersionSelector::Number(reference.version)
            };
            let (version, entry) = self
                .find_version(
                    &reference.subject,
                    selector,
                    self.referable_versions(subject),
                )
                .map_err(|error| {
                    RegistryErrorCode::BAD_SCHEMA.with_message(format_args!(
                        "Invalid schema: its reference '{}' names no schema. {error}",
                        reference.name
                    ))
                })?;
            Ok((
                Reference {
                    version,
                    ..reference
                },
                entry.id,
            ))
        };

        let pinned = references
            .into_iter()
            .map(with_id)
            .collect::<Result<Vec<_>, SchemaRegistryError>>()?;
        let ImportSet {
            imports,
            subjects,
            ids_by_name: imported,
            ..
        } = self.collect_imports(&pinned)?;
        let (references, referenced_ids) = pinned.into_iter().unzip();
        Ok(Reply::Resolved(ResolvedReferences {
            references,
            referred: referenced_ids,
            imports,
            imported,
            subjects: subjects.into_iter().collect(),
            normalizes: self.effective_config(Some(subject)).normalize == Some(true),
        }))
    }

    fn collect_imports(
        &self,
        references: &[(Reference, i32)],
    ) -> Result<ImportSet, SchemaRegistryError> {
        let mut imports = ImportSet::default();
        self.collect_imports_into(references, &mut imports)
            .map(|()| imports)
    }

    /// Adds the schemas that `references` lead to, each after its own imports. The limit on imports
    /// also bounds the recursion. As in Confluent's registry, the first schema of a name wins.
    fn collect_imports_into(
        &self,
        references: &[(Reference, i32)],
        collected: &mut ImportSet,
    ) -> Result<(), SchemaRegistryError> {
        for (reference, id) in references {
            if collected.ids_by_name.contains_key(&reference.name) {
                continue;
            }

            collected.ids_by_name.insert(reference.name.clone(), *id);
            let body = self.schema_body(*id)?;
            collected.bytes += body.memory_bytes();
            RegistryErrorCode::TOO_LARGE.ensure(
                collected.ids_by_name.len() <= IMPORTS_MAX && collected.bytes <= IMPORTS_BYTES_MAX,
                format_args!(
                    "A schema may use {IMPORTS_MAX} others at most, with {IMPORTS_BYTES_MAX} bytes."
                ),
            )?;
            self.collect_imports_into(&body.references, collected)?;
            collected.subjects.insert(reference.subject.clone());
            collected.imports.push(Import {
                name: reference.name.clone(),
                text: body.text.clone(),
            });
        }
        Ok(())
    }

    /// Returns the compatibility level of a subject, and the versions that a new one must be
    /// compared with, the newest first.
    pub(crate) fn versions_to_compare(&self, subject: &str) -> (Level, Vec<VersionWithEntry>) {
        let level = self.compatibility_level(subject);
        let count = match level {
            Level::None => 0,
            _ if level.is_transitive() => usize::MAX,
            _ => 1,
        };
        // A schema's record may have been lost to damage in the log.
        let intact = self
            .versions(subject, DeletedFilter::Live)
            .rev()
            .filter(|(_, entry)| self.schema_body(entry.id).is_ok());
        (level, intact.take(count).collect())
    }

    /// Replies with the versions that a new schema must be compatible with, each with the schemas
    /// that it imports. Those are the version `against`, or else the ones that the subject's
    /// compatibility level demands.
    ///
    /// The reply's `stamp` identifies these versions. The caller sends it with the registration,
    /// which writes nothing if they have changed meanwhile.
    pub(crate) fn reply_with_versions_to_compare(
        &self,
        subject: &str,
        against: Option<VersionSelector>,
    ) -> Result<Reply, SchemaRegistryError> {
        let (level, mut versions) = self.versions_to_compare(subject);
        match against {
            None => {}
            Some(VersionSelector::Latest) => versions.truncate(1),
            Some(selector) => {
                let selected = self.find_version(subject, selector, DeletedFilter::Live);
                versions = vec![
                    selected.map_err(|error| RegistryErrorCode::NO_VERSION.with_message(error))?,
                ];
            }
        }

        let stamp = self.compatibility_stamp(subject, level, &versions);
        let mut bundles = Vec::new();
        let mut bytes = 0;
        for (version, entry) in versions {
            let body = self.schema_body(entry.id)?;
            let imports = self.collect_imports(&body.references)?;
            bytes += body.memory_bytes() + imports.bytes;
            RegistryErrorCode::TOO_LARGE.ensure(
                bytes <= ANSWER_BYTES_MAX,
                format_args!(
                    "The versions to compare have more than {ANSWER_BYTES_MAX} bytes. Delete old ones, or choose a level that is not transitive."
                ),
            )?;
            bundles.push((
                version,
                SchemaWithImports {
                    definition: self.definition(entry.id)?,
                    imports: imports.imports,
                },
            ));
        }
        Ok(Reply::Earlier(VersionsToCompare {
            stamp,
            versions: bundles,
        }))
    }
}

impl Registry {
    /// Identifies the `versions` that a new schema is compared with, so that a later registration
    /// can tell whether the check still applies. With `last_version`, a repeated registration
    /// recognizes the version that its first attempt added.
    pub(crate) fn compatibility_stamp(
        &self,
        subject: &str,
        level: Level,
        versions: &[VersionWithEntry],
    ) -> CompatibilityStamp {
        let last = self.versions(subject, DeletedFilter::All).next_back();
        let last_version = last.map_or(0, |(version, _)| version);
        CompatibilityStamp {
            level,
            ids: versions.iter().map(|(_, entry)| entry.id).collect(),
            last_version,
        }
    }
}
