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
const FIRST: Level = Level(1);
/// The cluster has an identity. The record of that identity stands for this level.
const IDENTITY: Level = Level(2);
/// The level has a record, and internal topics have fixed settings.
const RECORDED: Level = Level(3);
/// The metadata remembers the names of deleted topics, and whether the cluster is secured.
const PROVENANCE: Level = Level(7);

/// The level of a cluster that has no record of it.
pub(crate) fn unrecorded_level(image: &Image) -> Level {
    if image.identity().is_some() { IDENTITY } else { FIRST }
}

/// The records that raise a cluster to [`Level::OLDEST`]. None if it has that level.
pub(crate) fn upgrade(image: &Image, random: &dyn Random) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    if image.level() < IDENTITY {
        let id = Uuid::from_bytes(random.id());
        records.push(MetadataRecord::Identity(Identity { id, recovery: None }));
    }
    if image.level() < RECORDED {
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
    let topics = INTERNAL_TOPICS.iter().filter_map(|row| image.topic(row.name));
    for row in topics.filter_map(|topic| InternalTopic::of(topic)) {
        let resource = ConfigResource::Topic(row.name.to_owned());
        let before = image.config(&resource).cloned().unwrap_or_default();
        let mut after = (*before).clone();
        row.enforce(&mut after);
        let changed = after.into_iter().filter(|(key, value)| before.get(key) != Some(value));
        records.extend(changed.map(|(key, value)| MetadataRecord::SetConfig {
            resource: resource.clone(),
            key,
            value,
        }));
    }
    records
}

/// Whether replaying the deletion of a topic remembers its id. An old log has to replay to the
/// same image as the old snapshots of other nodes.
pub(crate) fn remembers_deleted_ids(image: &Image) -> bool {
    image.level() >= IDENTITY
}

/// Like [`remembers_deleted_ids`], for the topic's name.
pub(crate) fn remembers_deleted_names(image: &Image) -> bool {
    image.level() >= PROVENANCE
}

/// Whether a backup is too old to say that its cluster required authentication, and has users.
pub(crate) fn is_secured_without_mark(saved: &Image) -> bool {
    saved.level() < PROVENANCE && !saved.policy().users().is_empty()
}
