//! Reads metadata of release 1.0.0 and older, and raises it to [`Level::OLDEST`].
//!
//! The controller raises the level before it decides anything else. So a lower level shows only
//! while an old log or snapshot is replayed, and in an old backup.

use env::Random;
use uuid::Uuid;

use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::internal::{INTERNAL_TOPICS, InternalTopic};
use crate::level::Level;
use crate::record::MetadataRecord;
use crate::safety::Identity;

/// Release 4ae1dc5.
const FIRST_LEVEL: Level = Level(1);
/// The cluster has an identity. The record of that identity stands for this level.
const IDENTITY_LEVEL: Level = Level(2);
/// The level has a record, and internal topics have fixed settings.
const RECORDED_LEVEL: Level = Level(3);
/// The metadata remembers the names of deleted topics, and whether the cluster is secured.
const DELETED_NAMES_LEVEL: Level = Level(7);

/// The level of a cluster that has no record of it.
pub(crate) fn unrecorded_level(image: &Image) -> Level {
    if image.identity().is_some() {
        IDENTITY_LEVEL
    } else {
        FIRST_LEVEL
    }
}

/// The records that upgrade the metadata of an old release to [`Level::OLDEST`], the lowest
/// metadata version that this release serves. Empty if the cluster has it.
pub(crate) fn upgrade_records(image: &Image, random: &dyn Random) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    if image.level() < IDENTITY_LEVEL {
        let id = Uuid::from_bytes(random.id());
        records.push(MetadataRecord::Identity(Identity { id, recovery: None }));
    }
    if image.level() < RECORDED_LEVEL {
        records.extend(internal_topic_settings(image));
    }
    if image.level() < Level::OLDEST {
        records.push(MetadataRecord::Level(Level::OLDEST));
    }
    records
}

/// The records that give their fixed settings to the internal topics.
fn internal_topic_settings(image: &Image) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    let topics = INTERNAL_TOPICS
        .iter()
        .filter_map(|definition| image.topic(definition.name));
    for definition in topics.filter_map(|topic| InternalTopic::of(topic)) {
        let resource = ConfigResource::Topic(definition.name.to_owned());
        let before = image.config(&resource).cloned().unwrap_or_default();
        let mut after = (*before).clone();
        definition.enforce_fixed_settings(&mut after);
        let changed_settings = after
            .into_iter()
            .filter(|(key, value)| before.get(key) != Some(value));
        records.extend(
            changed_settings.map(|(key, value)| MetadataRecord::SetConfig {
                resource: resource.clone(),
                key,
                value,
            }),
        );
    }
    records
}

/// Whether replaying the deletion of a topic remembers its id. An old log has to replay to the
/// same image as the old snapshots of other nodes.
pub(crate) fn remembers_deleted_ids(image: &Image) -> bool {
    image.level() >= IDENTITY_LEVEL
}

/// Like [`remembers_deleted_ids`], for the topic's name.
pub(crate) fn remembers_deleted_names(image: &Image) -> bool {
    image.level() >= DELETED_NAMES_LEVEL
}

/// Whether a backup is too old to say that its cluster required authentication, and has users.
pub(crate) fn is_secured_without_mark(backup: &Image) -> bool {
    backup.level() < DELETED_NAMES_LEVEL && !backup.policy().users().is_empty()
}
