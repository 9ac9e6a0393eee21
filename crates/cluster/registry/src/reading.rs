//! The requests that change nothing, apart from those about settings.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use crate::call::{Shown, Which};
use crate::limits::{ANSWER_BYTES_MAX, IMPORTS_BYTES_MAX, IMPORTS_MAX};
use crate::mark::Mark;
use crate::refusal::{Code, Refusal};
use crate::request::{Digest, Earlier, Reply, Resolved, Stamp};
use crate::state::Registry;
use crate::stored::{Body, Entry};
use crate::views::{Bundle, Definition, Import, Level, Reference, Use, Version};

/// A version's number, and what is stored about it.
pub(crate) type NumberedEntry = (i32, Entry);

impl Shown {
    /// Whether a version counts.
    #[must_use]
    pub fn has(self, is_deleted: bool) -> bool {
        self == Shown::All || is_deleted == (self == Shown::Deleted)
    }
}

pub(crate) fn no_subject(subject: &str) -> Refusal {
    Code::NO_SUBJECT.because(format_args!("Subject '{subject}' not found."))
}

fn no_schema(mark: Mark) -> Refusal {
    Code::NO_SCHEMA.because(format_args!("Schema {mark} not found."))
}

/// The schemas that some references lead to, while they are collected.
#[derive(Default)]
struct ImportSet {
    imports: Vec<Import>,
    subjects: BTreeSet<String>,
    seen: BTreeMap<String, i32>,
    bytes: usize,
}

impl Registry {
    /// The versions of a subject that `shown` admits, the oldest first.
    pub(crate) fn versions(
        &self,
        subject: &str,
        shown: Shown,
    ) -> impl DoubleEndedIterator<Item = NumberedEntry> {
        let all = self.subjects.get(subject).into_iter().flatten();
        all.filter(move |(_, entry)| shown.has(entry.is_deleted))
            .map(|(number, entry)| (*number, *entry))
    }

    pub(crate) fn entry(&self, subject: &str, version: i32) -> Option<Entry> {
        self.subjects.get(subject)?.get(&version).copied()
    }

    pub(crate) fn numbers(&self, subject: &str, shown: Shown) -> Result<Vec<i32>, Refusal> {
        let numbers = Vec::from_iter(self.versions(subject, shown).map(|it| it.0));
        let exists =
            !numbers.is_empty() || shown == Shown::Deleted && self.subjects.contains_key(subject);
        if exists { Ok(numbers) } else { Err(no_subject(subject)) }
    }

    /// Finds a numbered or the latest version of a subject. `shown` says whether soft-deleted versions count.
    pub(crate) fn find(
        &self,
        subject: &str,
        which: Which,
        shown: Shown,
    ) -> Result<NumberedEntry, Refusal> {
        let latest =
            self.versions(subject, shown).next_back().ok_or_else(|| no_subject(subject))?;
        let Which::Number(number) = which else { return Ok(latest) };
        let entry = self.entry(subject, number).filter(|it| shown.has(it.is_deleted));
        entry
            .map(|it| (number, it))
            .ok_or_else(|| Code::NO_VERSION.because(format_args!("Version {number} not found.")))
    }

    /// Finds the newest version of `subject` whose schema has this digest. Failing that, the newest whose schema has it once its
    /// references are inlined.
    pub(crate) fn with_digest(
        &self,
        subject: &str,
        digest: &Digest,
        shown: Shown,
    ) -> Option<NumberedEntry> {
        let is_same = |(_, entry): &NumberedEntry| {
            self.schemas.get(&entry.id).is_some_and(|schema| schema.digest == *digest)
        };
        let is_alike = |(_, entry): &NumberedEntry| {
            self.body(entry.id).is_ok_and(|body| body.written_out == Some(*digest))
        };
        let versions = || self.versions(subject, shown);
        versions().rfind(is_same).or_else(|| versions().rfind(is_alike))
    }

    pub(crate) fn look_up(
        &self,
        subject: &str,
        digest: &Digest,
        shown: Shown,
    ) -> Result<Reply, Refusal> {
        self.find(subject, Which::Latest, shown)?;
        let found = self.with_digest(subject, digest, shown);
        let found = found.ok_or_else(|| Code::NO_SCHEMA.because("Schema not found."))?;
        self.version(subject, found).map(Reply::Version)
    }

    /// Replies with the newest version of `subject` whose metadata has all `properties`.
    pub(crate) fn with_metadata(
        &self,
        subject: &str,
        properties: &[(String, String)],
        shown: Shown,
    ) -> Result<Reply, Refusal> {
        self.find(subject, Which::Latest, shown)?;
        let has_all = |metadata: &str| {
            let metadata: serde_json::Value = serde_json::from_str(metadata).unwrap_or_default();
            properties.iter().all(|(key, value)| metadata["properties"][key] == *value)
        };
        let found = self.versions(subject, shown).rfind(|(_, entry)| {
            self.body(entry.id).is_ok_and(|body| body.metadata.as_deref().is_some_and(has_all))
        });
        let found =
            found.ok_or_else(|| Code::NO_SCHEMA.because("No version has this metadata."))?;
        self.version(subject, found).map(Reply::Version)
    }

    pub(crate) fn body(&self, id: i32) -> Result<&Body, Refusal> {
        let body = self.schemas.get(&id).and_then(|it| it.body.as_ref());
        body.ok_or_else(|| no_schema(Mark::Id(id)))
    }

    fn definition(&self, id: i32) -> Result<Definition, Refusal> {
        let body = self.body(id)?;
        Ok(Definition {
            id,
            guid: self.schemas.get(&id).map(|it| it.guid),
            schema_type: body.format,
            references: body.references.iter().map(|it| it.0.clone()).collect(),
            metadata: body.metadata.as_deref().and_then(|it| serde_json::from_str(it).ok()),
            rule_set: None,
            schema: body.text.clone(),
        })
    }

    /// Builds the reply for one version of a subject, with the definition of its schema.
    pub(crate) fn version(
        &self,
        subject: &str,
        (version, entry): NumberedEntry,
    ) -> Result<Version, Refusal> {
        Ok(Version {
            subject: subject.to_owned(),
            version,
            definition: self.definition(entry.id)?,
            ts: Some(entry.registered_ms),
            deleted: entry.is_deleted,
        })
    }

    fn with_prefix<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> {
        let from = self.subjects.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|it| it.0).take_while(move |it| it.starts_with(prefix))
    }

    pub(crate) fn names(&self, prefix: &str, shown: Shown) -> Reply {
        let is_deleted = |name: &str| self.versions(name, Shown::Live).next_back().is_none();
        Reply::Names(
            self.with_prefix(prefix).filter(|it| shown.has(is_deleted(it))).cloned().collect(),
        )
    }

    /// Lists the versions of all subjects with this prefix, without their schemas.
    pub(crate) fn listing(&self, prefix: &str, shown: Shown, latest_only: bool) -> Reply {
        let mut uses = Vec::new();
        for subject in self.with_prefix(prefix) {
            let mut versions = self.versions(subject, shown);
            let to_use = |(version, _)| Use { subject: subject.clone(), version };
            if latest_only {
                uses.extend(versions.next_back().map(to_use));
            } else {
                uses.extend(versions.map(to_use));
            }
        }
        Reply::Uses(uses)
    }

    /// Replies with those of the given versions that still exist, with their schemas. Fails if the answer would be too large.
    pub(crate) fn several(&self, uses: &[Use]) -> Result<Reply, Refusal> {
        let mut versions = Vec::new();
        let mut bytes = 0;
        for Use { subject, version } in uses {
            let Some(entry) = self.entry(subject, *version) else { continue };
            // The schema's record may have been lost to damage in the log.
            let Ok(body) = self.body(entry.id) else { continue };
            bytes += body.bytes();
            Code::TOO_LARGE.unless(
                bytes <= ANSWER_BYTES_MAX,
                format_args!(
                    "The schemas have more than {ANSWER_BYTES_MAX} bytes. Ask with a lower limit."
                ),
            )?;
            versions.push(self.version(subject, (*version, entry))?);
        }
        Ok(Reply::Versions(versions))
    }

    /// The versions that have the schema `id`, and whether each is soft-deleted.
    pub(crate) fn uses_of(&self, id: i32) -> impl Iterator<Item = (&Use, bool)> {
        let from = self.uses.range((id, Use { subject: String::new(), version: 0 })..);
        from.take_while(move |it| it.0 == id).map(|(_, it)| {
            (it, self.entry(&it.subject, it.version).is_some_and(|it| it.is_deleted))
        })
    }

    /// The ids of the schemas that refer to a version.
    pub(crate) fn referrers_of(&self, subject: &str, version: i32) -> impl Iterator<Item = i32> {
        let target = Use { subject: subject.to_owned(), version };
        self.referrers.range((target.clone(), 0)..=(target, i32::MAX)).map(|it| it.1)
    }

    pub(crate) fn live_referrers(&self, subject: &str, which: Which) -> Result<Reply, Refusal> {
        let (version, _) = self.find(subject, which, Shown::All)?;
        let ids = self.referrers_of(subject, version);
        Ok(Reply::Numbers(
            ids.filter(|id| self.uses_of(*id).any(|(_, is_deleted)| !is_deleted)).collect(),
        ))
    }

    /// Replies with the ids and GUIDs of a subject's live versions.
    pub(crate) fn marks(&self, subject: &str) -> Reply {
        let marks = self.versions(subject, Shown::Live).flat_map(|(_, Entry { id, .. })| {
            self.schemas.get(&id).map(|it| Mark::Guid(it.guid)).into_iter().chain([Mark::Id(id)])
        });
        Reply::Marks(marks.collect())
    }

    /// Replies with the schema that an id or GUID names, with the versions that have it, and optionally with its imports.
    pub(crate) fn schema(&self, mark: Mark, with_imports: bool) -> Result<Reply, Refusal> {
        let id = match mark {
            Mark::Id(id) => id,
            Mark::Guid(guid) => {
                let mut ids = self.by_guid.range((guid, 0)..=(guid, i32::MAX)).map(|it| it.1);
                ids.find(|id| self.body(*id).is_ok()).ok_or_else(|| no_schema(mark))?
            }
        };

        let references = if with_imports { &self.body(id)?.references[..] } else { &[] };
        let ImportSet { imports, subjects, .. } = self.gather(references)?;
        Ok(Reply::Schema {
            bundle: Bundle { definition: self.definition(id)?, imports },
            uses: self.uses_of(id).map(|(it, is_deleted)| (it.clone(), is_deleted)).collect(),
            subjects: subjects.into_iter().collect(),
        })
    }

    /// Resolves the references of a schema that is submitted to `subject`: pins each to a version and an id, and collects all schemas
    /// that they lead to.
    pub(crate) fn resolve(
        &self,
        subject: &str,
        references: Vec<Reference>,
    ) -> Result<Reply, Refusal> {
        let with_id = |reference: Reference| {
            let which = if reference.version == -1 {
                Which::Latest
            } else {
                Which::Number(reference.version)
            };
            let (version, entry) =
                self.find(&reference.subject, which, self.referable(subject)).map_err(|it| {
                    Code::BAD_SCHEMA.because(format_args!(
                        "Invalid schema: its reference '{}' names no schema. {it}",
                        reference.name
                    ))
                })?;
            Ok((Reference { version, ..reference }, entry.id))
        };

        let found = references.into_iter().map(with_id).collect::<Result<Vec<_>, Refusal>>()?;
        let ImportSet { imports, subjects, seen: imported, .. } = self.gather(&found)?;
        let (references, referred) = found.into_iter().unzip();
        Ok(Reply::Resolved(Resolved {
            references,
            referred,
            imports,
            imported,
            subjects: subjects.into_iter().collect(),
            normalizes: self.config(Some(subject), true)?.normalize == Some(true),
        }))
    }

    fn gather(&self, references: &[(Reference, i32)]) -> Result<ImportSet, Refusal> {
        let mut gathered = ImportSet::default();
        self.gather_into(references, &mut gathered).map(|()| gathered)
    }

    /// Adds the schemas that `references` lead to, each after its own imports. The limit on imports also bounds the recursion. As in
    /// Confluent's registry, the first schema of a name wins.
    fn gather_into(
        &self,
        references: &[(Reference, i32)],
        all: &mut ImportSet,
    ) -> Result<(), Refusal> {
        for (reference, id) in references {
            if all.seen.contains_key(&reference.name) {
                continue;
            }

            all.seen.insert(reference.name.clone(), *id);
            let body = self.body(*id)?;
            all.bytes += body.bytes();
            Code::TOO_LARGE.unless(
                all.seen.len() <= IMPORTS_MAX && all.bytes <= IMPORTS_BYTES_MAX,
                format_args!(
                    "A schema may use {IMPORTS_MAX} others at most, with {IMPORTS_BYTES_MAX} bytes."
                ),
            )?;
            self.gather_into(&body.references, all)?;
            all.subjects.insert(reference.subject.clone());
            all.imports.push(Import { name: reference.name.clone(), text: body.text.clone() });
        }
        Ok(())
    }

    /// Returns the compatibility level of a subject, and the versions that a new one must be compared with, the newest first.
    pub(crate) fn to_compare(&self, subject: &str) -> (Level, Vec<NumberedEntry>) {
        let level = self.level(subject);
        let count = match level {
            Level::None => 0,
            _ if level.is_transitive() => usize::MAX,
            _ => 1,
        };
        let intact = self
            .versions(subject, Shown::Live)
            .rev()
            .filter(|(_, entry)| self.body(entry.id).is_ok());
        (level, intact.take(count).collect())
    }

    /// Replies with the versions to compare a new schema with, and their imports: the version `against`, or else those that the
    /// subject's compatibility level demands.
    pub(crate) fn earlier(&self, subject: &str, against: Option<Which>) -> Result<Reply, Refusal> {
        let (level, mut versions) = self.to_compare(subject);
        match against {
            None => {}
            Some(Which::Latest) => versions.truncate(1),
            Some(which) => {
                let found = self.find(subject, which, Shown::Live);
                versions = vec![found.map_err(|it| Code::NO_VERSION.because(it))?];
            }
        }

        let stamp = self.stamp(subject, level, &versions);
        let mut bundles = Vec::new();
        let mut bytes = 0;
        for (number, entry) in versions {
            let body = self.body(entry.id)?;
            let gathered = self.gather(&body.references)?;
            bytes += body.bytes() + gathered.bytes;
            Code::TOO_LARGE.unless(
                bytes <= ANSWER_BYTES_MAX,
                format_args!(
                    "The versions to compare have more than {ANSWER_BYTES_MAX} bytes. Delete old ones, or choose a level that is not transitive."
                ),
            )?;
            bundles.push((
                number,
                Bundle { definition: self.definition(entry.id)?, imports: gathered.imports },
            ));
        }
        Ok(Reply::Earlier(Earlier { stamp, versions: bundles }))
    }
}

impl Registry {
    pub(crate) fn stamp(&self, subject: &str, level: Level, versions: &[NumberedEntry]) -> Stamp {
        let last = self.versions(subject, Shown::All).next_back();
        let last_version = last.map_or(0, |(number, _)| number);
        Stamp { level, ids: versions.iter().map(|(_, entry)| entry.id).collect(), last_version }
    }
}
