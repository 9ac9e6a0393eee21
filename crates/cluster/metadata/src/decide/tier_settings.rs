//! The topic settings that switch tiering on and off.

use std::collections::BTreeMap;

use crate::controller_error::ControllerError;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::record::MetadataRecord;
use crate::tiers::{TIERING_ENABLE_KEY, TierGeneration};

type Overrides = BTreeMap<String, String>;

fn is_on(overrides: &Overrides, key: &str) -> bool {
    overrides.get(key).is_some_and(|value| value == "true")
}

/// Rejects topic configs that would lose records in tiered storage. The requesting node cannot
/// check that, because its image may be behind.
pub(super) fn check_tiering_config(
    is_internal: bool,
    before: &Overrides,
    after: &Overrides,
) -> Result<(), ControllerError> {
    let is_compacted = after
        .get("cleanup.policy")
        .is_some_and(|list| list.split(',').any(|policy| policy.trim() == "compact"));
    let reason = match is_on(after, TIERING_ENABLE_KEY) {
        false
            if is_on(before, TIERING_ENABLE_KEY)
                && !is_on(after, "remote.log.delete.on.disable") =>
        {
            "Switching remote.storage.enable off deletes the records in the bucket. To do that, also set \
             remote.log.delete.on.disable=true. To stop only the uploads, set remote.log.copy.disable=true"
        }
        true if is_internal || is_compacted => {
            "remote.storage.enable is not for internal or compacted topics"
        }
        _ => return Ok(()),
    };
    Err(ControllerError::InvalidConfig {
        reason: reason.to_owned(),
    })
}

/// The records that mark a topic's objects in tiered storage for deletion, if the configs `after`
/// switch its tiering off. Later uploads belong to the next generation of objects.
pub(super) fn disable_tiering_records(
    image: &Image,
    resource: &ConfigResource,
    after: &Overrides,
) -> Vec<MetadataRecord> {
    let ConfigResource::Topic(name) = resource else {
        return Vec::new();
    };
    let Some(topic) = image
        .topic(name)
        .filter(|topic| image.is_tiered(topic) && !is_on(after, TIERING_ENABLE_KEY))
    else {
        return Vec::new();
    };
    let generation = TierGeneration {
        topic: topic.id,
        number: topic.tier_generation,
    };
    vec![
        // `has_objects` says that the old generation's objects are not deleted yet.
        MetadataRecord::Discarded {
            generation,
            has_objects: true,
        },
        MetadataRecord::Generation(TierGeneration {
            number: generation.number + 1,
            ..generation
        }),
    ]
}
