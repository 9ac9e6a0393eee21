//! The topic settings that switch tiering on and off.

use std::collections::BTreeMap;

use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::record::MetadataRecord;
use crate::refusal::Refusal;
use crate::tiers::{ENABLE, Generation};

type Overrides = BTreeMap<String, String>;

fn is_on(overrides: &Overrides, key: &str) -> bool {
    overrides.get(key).is_some_and(|value| value == "true")
}

/// Refuses settings that would lose records in the bucket. The requesting node cannot check that, because its image may be
/// behind.
pub(super) fn check(
    is_internal: bool,
    before: &Overrides,
    after: &Overrides,
) -> Result<(), Refusal> {
    let is_compacted = after
        .get("cleanup.policy")
        .is_some_and(|list| list.split(',').any(|it| it.trim() == "compact"));
    let reason = match is_on(after, ENABLE) {
        false if is_on(before, ENABLE) && !is_on(after, "remote.log.delete.on.disable") => {
            "Switching remote.storage.enable off deletes the records in the bucket. To do that, also set \
             remote.log.delete.on.disable=true. To stop only the uploads, set remote.log.copy.disable=true"
        }
        true if is_internal || is_compacted => {
            "remote.storage.enable is not for internal or compacted topics"
        }
        _ => return Ok(()),
    };
    Err(Refusal::InvalidConfig { reason: reason.to_owned() })
}

/// The records that discard a topic's objects, if these settings switch its tiering off.
pub(super) fn switch_off(
    image: &Image,
    resource: &ConfigResource,
    after: &Overrides,
) -> Vec<MetadataRecord> {
    let ConfigResource::Topic(name) = resource else { return Vec::new() };
    let Some(topic) = image.topic(name).filter(|it| image.is_tiered(it) && !is_on(after, ENABLE))
    else {
        return Vec::new();
    };
    let generation = Generation { topic: topic.id, number: topic.generation };
    vec![
        MetadataRecord::Discarded { generation, is_left: true },
        MetadataRecord::Generation(Generation { number: generation.number + 1, ..generation }),
    ]
}
