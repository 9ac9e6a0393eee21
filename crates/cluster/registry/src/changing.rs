//! Registers and deletes versions. Each request checks everything before it writes its first record.

use std::collections::BTreeSet;

use uuid::Uuid;

use crate::call::{Shown, Which};
use crate::limits::{SUBJECT_SCHEMAS_BYTES_MAX, SUBJECT_VERSIONS_MAX};
use crate::reading::{NumberedEntry, no_subject};
use crate::refusal::{Code, Refusal};
use crate::request::{Draft, Earlier, Reply, Stamp};
use crate::state::Registry;
use crate::stored::{Body, Entry, Key, Schema, Settings, Value};
use crate::views::{Level, Mode};

impl Registry {
    /// Adds `draft` as a new version of `subject`, or returns the version that has it already.
    ///
    /// `checked` names the versions that the caller has compared the draft with. If the subject's level needs other ones, this writes
    /// nothing and replies with the versions to compare. Without `checked`, it never writes, so that every write is conditional.
    pub(crate) fn register(
        &mut self,
        now_ms: i64,
        subject: &str,
        draft: Draft,
        checked: Option<&Stamp>,
    ) -> Result<Reply, Refusal> {
        let is_import = self.mode_in_force(Some(subject)) == Mode::Import;
        if let Some(existing) = self.existing_version(subject, &draft, is_import)? {
            return self.version(subject, existing).map(Reply::Version);
        }

        if let Some(checked) = checked
            && let Some(deleted @ (number, _)) =
                self.with_digest(subject, &draft.digest, Shown::Deleted)
            && number > checked.last_version
            && draft.version.is_none_or(|wanted| wanted == number)
        {
            // The version was registered and deleted while this request was under way, so a repetition must not bring it back.
            return self.version(subject, deleted).map(Reply::Version);
        }
        self.require_writable(Some(subject))?;

        let (id, number) = if is_import {
            self.imported_id_and_number(subject, &draft)?
        } else {
            self.next_id_and_number(subject, &draft)?
        };
        let (level, earlier) = self.to_compare(subject);
        let needs_no_check = is_import || level == Level::None || earlier.is_empty();
        let stamp = self.stamp(subject, level, &earlier);
        match checked {
            None if needs_no_check => {
                return Ok(Reply::Earlier(Earlier { stamp, versions: Vec::new() }));
            }
            Some(seen) if needs_no_check || (seen.level, &seen.ids) == (level, &stamp.ids) => {}
            _ => return self.earlier(subject, None),
        }

        for (reference, id) in draft.definition.references.iter().zip(&draft.referred) {
            let found = self.find(
                &reference.subject,
                Which::Number(reference.version),
                self.referable(subject),
            );
            Code::BAD_SCHEMA.unless(
                found.is_ok_and(|(_, entry)| entry.id == *id),
                format_args!(
                    "Invalid schema: its reference '{}' has just been deleted.",
                    reference.name
                ),
            )?;
        }

        self.require_room_for_version()?;
        let sizes = self
            .versions(subject, Shown::All)
            .map(|(_, entry)| self.body(entry.id).map_or(0, Body::bytes));
        let (count, bytes) = sizes.fold((0, 0), |(count, bytes), size| (count + 1, bytes + size));
        Code::TOO_LARGE.unless(
            count < SUBJECT_VERSIONS_MAX && bytes < SUBJECT_SCHEMAS_BYTES_MAX,
            format_args!("A subject may have {SUBJECT_VERSIONS_MAX} versions and {SUBJECT_SCHEMAS_BYTES_MAX} bytes. Delete some permanently."),
        )?;
        if self.schemas.get(&id).is_none_or(|it| it.body.is_none()) {
            let schema = self.to_store(id, draft)?;
            self.write(Key::Schema(id), Some(Value::Schema(schema)));
        }

        let entry = Entry { id, registered_ms: now_ms, is_deleted: false };
        self.write(Key::Version(subject.to_owned(), number), Some(Value::Version(entry)));
        // As in Confluent's registry, the new version replaces soft-deleted ones of the same schema.
        let replaced = self.versions(subject, Shown::Deleted).filter(|(number, it)| {
            !is_import && it.id == id && self.referrers_of(subject, *number).next().is_none()
        });
        for (number, _) in Vec::from_iter(replaced) {
            self.write(Key::Version(subject.to_owned(), number), None);
        }
        self.version(subject, (number, entry)).map(Reply::Version)
    }

    pub(crate) fn reserve(&mut self, id: i32) -> Result<Reply, Refusal> {
        if id > self.id_max {
            self.require_writable(None)?;
            self.write(Key::Reserved, Some(Value::Reserved(id)));
        }
        Ok(Reply::Numbers(vec![id]))
    }

    /// The versions that a new one may refer to. An import also brings soft-deleted versions, with their references.
    pub(crate) fn referable(&self, subject: &str) -> Shown {
        if self.mode_in_force(Some(subject)) == Mode::Import { Shown::All } else { Shown::Live }
    }

    /// Finds the version of `subject` that already matches `draft`, so that nothing has to be registered. Outside an import, fails if
    /// the subject has the schema under another id than the caller's.
    fn existing_version(
        &self,
        subject: &str,
        draft: &Draft,
        is_import: bool,
    ) -> Result<Option<NumberedEntry>, Refusal> {
        let requested_id = draft.definition.id;
        if let (true, Some(number)) = (is_import, draft.version) {
            let is_same = |entry: &Entry| {
                entry.id == requested_id
                    && self
                        .schemas
                        .get(&requested_id)
                        .is_some_and(|schema| schema.digest == draft.digest)
            };
            return Ok(self.entry(subject, number).filter(is_same).map(|it| (number, it)));
        }
        match self.with_digest(subject, &draft.digest, Shown::Live) {
            Some((_, entry)) if requested_id != 0 && requested_id != entry.id && is_import => {
                Ok(None)
            }
            Some((_, entry)) if requested_id != 0 && requested_id != entry.id => {
                Err(Code::OTHER_ID.because(format_args!(
                    "The subject has this schema with the id {}, not {requested_id}.",
                    entry.id
                )))
            }
            found => Ok(found),
        }
    }

    fn next_number(&self, subject: &str) -> Result<i32, Refusal> {
        let last = self.versions(subject, Shown::All).next_back().map_or(0, |it| it.0);
        last.checked_add(1)
            .ok_or_else(|| Code::TOO_LARGE.because("The subject has no version number left."))
    }

    /// Chooses the schema id and the version number of a new version outside an import. A schema that the registry knows keeps its id.
    fn next_id_and_number(&self, subject: &str, draft: &Draft) -> Result<(i32, i32), Refusal> {
        Code::NOT_PERMITTED.unless(
            draft.definition.id == 0,
            format_args!(
                "Subject {subject} is not in import mode, so the registry chooses the id."
            ),
        )?;

        let number = self.next_number(subject)?;
        Code::BAD_SCHEMA.unless(
            draft.version.is_none_or(|it| it == number),
            format_args!(
                "Version is not one more than previous version. The next one is {number}."
            ),
        )?;
        let known = self.by_digest.range((draft.digest, 0)..=(draft.digest, i32::MAX)).next();
        let id = known.map(|it| it.1).or(self.id_max.checked_add(1));
        Ok((id.ok_or_else(|| Code::TOO_LARGE.because("The registry has no id left."))?, number))
    }

    /// Checks the schema id and the version number that an import asks for, and returns them. Neither may belong to another schema.
    fn imported_id_and_number(&self, subject: &str, draft: &Draft) -> Result<(i32, i32), Refusal> {
        let id = draft.definition.id;
        Code::NOT_PERMITTED.unless(
            id > 0,
            format_args!("Subject {subject} is in import mode, so a schema needs an id."),
        )?;
        Code::NOT_PERMITTED.unless(
            self.schemas.get(&id).is_none_or(|it| it.digest == draft.digest),
            format_args!(
                "Overwrite new schema with id {id} is not permitted: another schema has or had it."
            ),
        )?;

        let number = draft.version.map_or_else(|| self.next_number(subject), Ok)?;
        Code::NOT_PERMITTED.unless(
            self.entry(subject, number).is_none(),
            format_args!("Version {number} of subject {subject} has another schema."),
        )?;
        Ok((id, number))
    }

    /// Builds the stored form of a draft. Its GUID is the one that the id had before, else the caller's, else derived from the digest.
    /// Fails if another schema has or had that GUID.
    fn to_store(
        &self,
        id: i32,
        Draft { definition, digest, written_out, referred, .. }: Draft,
    ) -> Result<Schema, Refusal> {
        let derived = Uuid::from_bytes(digest.first_chunk().copied().unwrap_or_default());
        let guid = self.schemas.get(&id).map(|it| it.guid).or(definition.guid).unwrap_or(derived);
        let mut owners = self.by_guid.range((guid, 0)..=(guid, i32::MAX));
        Code::NOT_PERMITTED.unless(
            owners.all(|(_, owner)| {
                self.schemas.get(owner).is_some_and(|schema| schema.digest == digest)
            }),
            format_args!("Another schema has or had the GUID {guid}."),
        )?;

        let body = Body {
            format: definition.schema_type,
            text: definition.schema,
            references: definition.references.into_iter().zip(referred).collect(),
            metadata: definition.metadata.map(|it| it.to_string()),
            written_out,
        };
        Ok(Schema { digest, guid, body: Some(body) })
    }

    /// Deletes all versions of a subject, softly or permanently. A permanent deletion needs a soft one first.
    pub(crate) fn delete_subject(
        &mut self,
        subject: &str,
        permanent: bool,
    ) -> Result<Reply, Refusal> {
        if !self.subjects.contains_key(subject) {
            return Err(no_subject(subject));
        }

        let live = Vec::from_iter(self.versions(subject, Shown::Live));
        let targets = match (permanent, live.is_empty()) {
            (false, false) => live,
            (true, true) => self.versions(subject, Shown::All).collect(),
            (false, true) => {
                return Err(Code::SUBJECT_DELETED.because(format_args!(
                    "Subject '{subject}' was soft deleted. Set permanent=true to delete permanently."
                )));
            }
            (true, false) => {
                return Err(Code::SUBJECT_NOT_DELETED.because(format_args!(
                    "Subject '{subject}' was not deleted first before being permanently deleted."
                )));
            }
        };
        self.delete(subject, &targets, permanent)
    }

    /// Deletes one version of a subject, softly or permanently. A permanent deletion needs a soft one first.
    pub(crate) fn delete_version(
        &mut self,
        subject: &str,
        version: i32,
        permanent: bool,
    ) -> Result<Reply, Refusal> {
        let found = self.find(subject, Which::Number(version), Shown::All)?;
        Code::VERSION_DELETED.unless(
            permanent || !found.1.is_deleted,
            format_args!("Subject '{subject}' Version {version} was soft deleted. Set permanent=true to delete permanently."),
        )?;
        Code::VERSION_NOT_DELETED.unless(
            !permanent || found.1.is_deleted,
            format_args!("Subject '{subject}' Version {version} was not deleted first before being permanently deleted."),
        )?;
        self.delete(subject, &[found], permanent)
    }

    /// Deletes the versions `targets`, softly or permanently. Fails if a schema that stays refers to one of them. Drops the text of a
    /// schema that no version has any more, and the subject's settings with its last live version.
    fn delete(
        &mut self,
        subject: &str,
        targets: &[NumberedEntry],
        permanent: bool,
    ) -> Result<Reply, Refusal> {
        self.require_writable(Some(subject))?;
        let numbers = BTreeSet::from_iter(targets.iter().map(|it| it.0));
        // A soft-deleted schema can still be read by its id, so the versions that it refers to cannot be deleted permanently.
        let stays = |id: &i32| {
            self.uses_of(*id).any(|(it, is_deleted)| {
                (permanent || !is_deleted)
                    && !(it.subject == subject && numbers.contains(&it.version))
            })
        };

        for number in &numbers {
            if let Some(id) = self.referrers_of(subject, *number).find(stays) {
                return Err(Code::REFERENCED.because(format_args!(
                    "One or more references exist to version {number} of subject '{subject}'. Delete the schema with the id {id} first."
                )));
            }
        }

        for (number, entry) in targets {
            let value =
                (!permanent).then_some(Value::Version(Entry { is_deleted: true, ..*entry }));
            self.write(Key::Version(subject.to_owned(), *number), value);
            let is_unused = self.uses_of(entry.id).next().is_none();
            if is_unused && let Some(&Schema { digest, guid, .. }) = self.schemas.get(&entry.id) {
                self.write(
                    Key::Schema(entry.id),
                    Some(Value::Schema(Schema { digest, guid, body: None })),
                );
            }
        }

        // An import continues after a version that it has deleted, so the subject keeps its mode.
        let is_ended = self.versions(subject, Shown::Live).next().is_none();
        if !permanent && is_ended && self.mode_in_force(Some(subject)) != Mode::Import {
            self.put(Some(subject.to_owned()), Settings::default());
        }
        Ok(Reply::Numbers(numbers.into_iter().collect()))
    }
}
