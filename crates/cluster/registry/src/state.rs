//! What the registry holds, and the one function that changes it. Replay and requests both go
//! through that.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::AddAssign;

use uuid::Uuid;

use crate::call::Deletion;
use crate::error::SchemaRegistryError;
use crate::limits::{
    IDS_SKIPPED, RESTORED_EPOCH_MIN, SKIP_CLOCK_SECONDS_MAX, SKIP_CLOCK_START_MS, SKIPPED_TO_MAX,
};
use crate::request::{Digest, Reply, Request};
use crate::stored::{Key, Schema, Settings, Value, VersionEntry};
use crate::views::SubjectVersionRef;

/// The memory of an entry in all maps, without its texts.
pub(crate) const ENTRY_BYTES: usize = 256;

/// A key, and a value or a tombstone. The records of one request have to be stored together or not
/// at all.
pub type Record = (Vec<u8>, Option<Vec<u8>>);

/// All subjects and schemas.
#[derive(Debug, Default, PartialEq)]
pub struct Registry {
    pub(crate) schemas: BTreeMap<i32, Schema>,
    /// No subject is empty.
    pub(crate) subjects: BTreeMap<String, BTreeMap<i32, VersionEntry>>,
    pub(crate) settings: BTreeMap<Option<String>, Settings>,
    /// An import can bring one schema under several ids.
    pub(crate) by_digest: BTreeSet<(Digest, i32)>,
    pub(crate) by_guid: BTreeSet<(Uuid, i32)>,
    pub(crate) versions_by_schema: BTreeSet<(i32, SubjectVersionRef)>,
    pub(crate) referrers: BTreeSet<(SubjectVersionRef, i32)>,
    /// The highest id that has been assigned or reserved.
    pub(crate) id_max: i32,
    pub(crate) bytes: usize,
    /// During a request: the prefix of the subjects that count towards the same per-user limit as
    /// the request's subject.
    pub(crate) acl_scope: Option<String>,
    pending_records: Vec<Record>,
}

/// The size of a registry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegistrySize {
    /// Subjects, with the soft-deleted ones.
    pub subjects: usize,
    /// Their versions.
    pub versions: usize,
    /// The memory in bytes.
    pub bytes: usize,
}

impl AddAssign for RegistrySize {
    fn add_assign(&mut self, other: RegistrySize) {
        self.subjects += other.subjects;
        self.versions += other.versions;
        self.bytes += other.bytes;
    }
}

fn skip_clock_seconds(now_ms: i64) -> i32 {
    let seconds = (now_ms.saturating_sub(SKIP_CLOCK_START_MS) / 1_000).max(0);
    i32::try_from(seconds)
        .unwrap_or(i32::MAX)
        .min(SKIP_CLOCK_SECONDS_MAX)
}

impl Registry {
    /// Applies a record of the topic `__schemas`; a `value` of `None` is a tombstone. Returns
    /// whether it could be decoded.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        let Ok(key) = postcard::from_bytes(key) else {
            return false;
        };
        // The id counts as used even if the value is damaged.
        if let Key::Schema(id) = key {
            self.id_max = self.id_max.max(id);
        }
        value
            .map(postcard::from_bytes)
            .transpose()
            .is_ok_and(|value| self.apply(key, value))
    }

    /// Ends the replay. Each damaged record may have assigned the next id, or any id of an import.
    pub fn finish_replay(&mut self, damaged_records: i64, now_ms: i64) {
        if damaged_records > 0 {
            let next = self
                .id_max
                .saturating_add(damaged_records.try_into().unwrap_or(i32::MAX));
            self.id_max = next.max(SKIPPED_TO_MAX + skip_clock_seconds(now_ms));
        }
    }

    /// Skips the ids that may have been assigned in the part of the log that an unclean election in
    /// the leader epoch `epoch` has discarded. The skip grows with the epoch, because the skip of
    /// an earlier recovery may be lost too. The next request returns the record of the skip.
    pub fn skip_ids_after_recovery(&mut self, epoch: i32, now_ms: i64) {
        if epoch >= RESTORED_EPOCH_MIN {
            return self.skip_ids_after_restore(now_ms);
        }
        let by_epoch = epoch.saturating_mul(IDS_SKIPPED);
        self.reserve_up_to(self.id_max.max(by_epoch).saturating_add(IDS_SKIPPED));
    }

    /// Skips the ids that may have been assigned since a backup: by the first cluster, or after an
    /// earlier restore of the same backup. Only the time tells two such restores apart. The next
    /// request returns the record of the skip.
    pub fn skip_ids_after_restore(&mut self, now_ms: i64) {
        let seconds = skip_clock_seconds(now_ms);
        let by_clock = SKIPPED_TO_MAX + IDS_SKIPPED + seconds;
        // This one is higher if the backup was made soon after another restore.
        let past_assigned = self
            .id_max
            .saturating_add(IDS_SKIPPED + seconds % IDS_SKIPPED);
        self.reserve_up_to(by_clock.max(past_assigned));
    }

    /// Whether any id has been assigned or reserved.
    #[must_use]
    pub fn has_used_ids(&self) -> bool {
        self.id_max > 0
    }

    fn reserve_up_to(&mut self, id: i32) {
        self.write(Key::Reserved, Some(Value::Reserved(id)));
    }

    /// Handles a request, and returns the reply with the records to store. The reply may be sent
    /// once these and all earlier records are committed.
    pub fn handle(
        &mut self,
        now_ms: i64,
        request: Request,
    ) -> (Result<Reply, SchemaRegistryError>, Vec<Record>) {
        let reply = match request {
            Request::Register {
                subject,
                draft,
                checked,
            } => self.register(now_ms, &subject, *draft, checked.as_ref()),
            Request::Reserve { id } => self.reserve_ids(id),
            Request::DeleteSubject { subject, permanent } => {
                let deletion = if permanent {
                    Deletion::Permanent
                } else {
                    Deletion::Soft
                };
                self.delete_subject(&subject, deletion)
            }
            Request::DeleteVersion {
                subject,
                version,
                permanent,
            } => {
                let deletion = if permanent {
                    Deletion::Permanent
                } else {
                    Deletion::Soft
                };
                self.delete_version(&subject, version, deletion)
            }
            Request::SetConfig { subject, config } => self.set_config(subject, config),
            Request::DeleteConfig { subject } => self.delete_config(subject),
            Request::SetMode {
                subject,
                mode,
                force,
            } => self.set_mode(subject, mode, force),
            Request::DeleteMode { subject } => self.delete_mode(subject),
            Request::Config {
                subject,
                default_to_global: true,
            } => Ok(Reply::Config(self.effective_config(subject.as_deref()))),
            Request::Config {
                subject,
                default_to_global: false,
            } => self.explicit_config(subject.as_deref()).map(Reply::Config),
            Request::Mode {
                subject,
                default_to_global: true,
            } => Ok(Reply::Mode(self.effective_mode(subject.as_deref()))),
            Request::Mode {
                subject,
                default_to_global: false,
            } => self.explicit_mode(subject.as_deref()).map(Reply::Mode),
            Request::Resolve {
                subject,
                references,
            } => self.resolve_references(&subject, references),
            Request::LookUp {
                subject,
                digest,
                shown: filter,
            } => self.look_up(&subject, &digest, filter),
            Request::WithMetadata {
                subject,
                properties,
                shown: filter,
            } => self.look_up_by_metadata(&subject, &properties, filter),
            Request::Earlier { subject, against } => {
                self.reply_with_versions_to_compare(&subject, against)
            }
            Request::Subjects {
                prefix,
                shown: filter,
            } => Ok(self.list_subjects(&prefix, filter)),
            Request::Versions {
                subject,
                shown: filter,
            } => self.version_numbers(&subject, filter).map(Reply::Numbers),
            Request::Version {
                subject,
                which: selector,
                shown: filter,
            } => self
                .find_version(&subject, selector, filter)
                .and_then(|selected| self.version_view(&subject, selected))
                .map(Reply::Version),
            Request::Listing {
                prefix,
                shown: filter,
                latest_only,
            } => Ok(self.list_versions(&prefix, filter, latest_only)),
            Request::Several(requested) => self.get_versions(&requested),
            Request::Referrers {
                subject,
                which: selector,
            } => self.live_referrers(&subject, selector),
            Request::Schema {
                mark: schema_id,
                with_imports,
            } => self.get_schema(schema_id, with_imports),
            Request::Marks { subject } => Ok(self.live_schema_ids(&subject)),
        };
        (reply, std::mem::take(&mut self.pending_records))
    }

    /// Handles a request like [`Registry::handle`], and applies the per-user limits to one that
    /// adds data. `scope_of` returns the prefix of the subjects that count towards the same limit
    /// as a given subject.
    pub fn handle_with_limits(
        &mut self,
        now_ms: i64,
        request: Request,
        scope_of: impl FnOnce(&str) -> Option<String>,
    ) -> (Result<Reply, SchemaRegistryError>, Vec<Record>) {
        if let Request::Register { subject, .. }
        | Request::SetConfig {
            subject: Some(subject),
            ..
        }
        | Request::SetMode {
            subject: Some(subject),
            ..
        } = &request
        {
            self.acl_scope = scope_of(subject);
        }
        let outcome = self.handle(now_ms, request);
        self.acl_scope = None;
        outcome
    }

    /// Its size.
    #[must_use]
    pub fn size(&self) -> RegistrySize {
        RegistrySize {
            subjects: self.subjects.len(),
            versions: self.versions_by_schema.len(),
            bytes: self.bytes,
        }
    }

    /// Applies a change, and queues its record for the current request.
    pub(crate) fn write(&mut self, key: Key, value: Option<Value>) {
        let encoded = value
            .as_ref()
            .map(|value| postcard::to_vec(value).unwrap_or_default());
        self.pending_records
            .push((postcard::to_vec(&key).unwrap_or_default(), encoded));
        assert!(
            self.apply(key, value),
            "a record's value has the kind of its key"
        );
    }

    /// Applies one record to the maps. Returns `false` if the value does not belong to that kind of
    /// key.
    fn apply(&mut self, key: Key, value: Option<Value>) -> bool {
        match (key, value) {
            (Key::Schema(id), Some(Value::Schema(schema))) => self.put_schema(id, schema),
            (Key::Version(subject, version), Some(Value::Version(entry))) => {
                self.put_version(SubjectVersionRef { subject, version }, Some(entry));
            }
            (Key::Version(subject, version), None) => {
                self.put_version(SubjectVersionRef { subject, version }, None);
            }
            (Key::Settings(subject), Some(Value::Settings(settings))) => {
                self.put_settings(subject, Some(settings));
            }
            (Key::Settings(subject), None) => self.put_settings(subject, None),
            (Key::Reserved, Some(Value::Reserved(id))) => self.id_max = self.id_max.max(id),
            _ => return false,
        }
        true
    }

    /// Stores or replaces the schema `id`, and updates the indexes and the byte count.
    fn put_schema(&mut self, id: i32, schema: Schema) {
        let size_of_schema = |schema: &Schema| {
            ENTRY_BYTES + schema.body.as_ref().map_or(0, |body| body.memory_bytes())
        };
        let referrer_entries = |schema: &Schema| {
            let references = schema.body.iter().flat_map(|body| &body.references);
            Vec::from_iter(references.map(|(reference, _)| {
                (
                    SubjectVersionRef {
                        subject: reference.subject.clone(),
                        version: reference.version,
                    },
                    id,
                )
            }))
        };

        if let Some(old) = self.schemas.remove(&id) {
            self.bytes -= size_of_schema(&old);
            self.by_digest.remove(&(old.digest, id));
            self.by_guid.remove(&(old.guid, id));
            for entry in referrer_entries(&old) {
                self.referrers.remove(&entry);
            }
        }

        self.bytes += size_of_schema(&schema);
        self.by_digest.insert((schema.digest, id));
        self.by_guid.insert((schema.guid, id));
        self.referrers.extend(referrer_entries(&schema));
        self.id_max = self.id_max.max(id);
        self.schemas.insert(id, schema);
    }

    /// Stores a version, or removes it for `None`, and updates the indexes and the byte count. A
    /// subject goes with its last version.
    fn put_version(&mut self, key: SubjectVersionRef, entry: Option<VersionEntry>) {
        // The subject's name is stored in two maps.
        let bytes = ENTRY_BYTES + 2 * key.subject.len();
        let versions = self.subjects.entry(key.subject.clone()).or_default();
        if let Some(old) = versions.remove(&key.version) {
            self.bytes -= bytes;
            self.versions_by_schema.remove(&(old.id, key.clone()));
        }

        match entry {
            Some(entry) => {
                self.bytes += bytes;
                versions.insert(key.version, entry);
                self.id_max = self.id_max.max(entry.id);
                self.versions_by_schema.insert((entry.id, key));
            }
            None if versions.is_empty() => drop(self.subjects.remove(&key.subject)),
            None => {}
        }
    }

    /// Stores the settings of a subject or of the registry, or removes them for `None`, and updates
    /// the byte count.
    fn put_settings(&mut self, subject: Option<String>, settings: Option<Settings>) {
        let bytes = ENTRY_BYTES + subject.as_ref().map_or(0, String::len);
        self.bytes -= self.settings.remove(&subject).map_or(0, |_| bytes);
        if let Some(settings) = settings {
            self.bytes += bytes;
            self.settings.insert(subject, settings);
        }
    }
}
