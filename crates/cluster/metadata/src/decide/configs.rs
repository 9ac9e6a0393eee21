//! Configuration overrides: set, delete, or replace all overrides of a resource.
//!
//! The caller checks that a key exists and accepts the value. This file checks only limits
//! and what needs the newest image, and applies list edits to the newest value.

use std::collections::BTreeMap;

use access::{Resource, share};

use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::internal::InternalTopic;
use crate::limits::{CONFIG_VALUE_BYTES_MAX, CONFIGURED_GROUP_ID_BYTES_MAX, CONFIGURED_GROUPS_MAX};
use crate::operation::{ConfigAlteration, ConfigChange, ConfigEdit};
use crate::record::MetadataRecord;
use crate::refusal::Refusal;

type Overrides = BTreeMap<String, String>;

/// Whether one more group may have settings. All groups that one ACL allows count against one common part of the limit.
fn has_room_for_group(image: &Image, id: &str) -> bool {
    share::admits((image.configured_groups().count(), CONFIGURED_GROUPS_MAX), 1, || {
        let scope = image.policy().acls().scope(Resource::group(id));
        scope
            .map_or(0, |scope| image.configured_groups().filter(|it| it.starts_with(scope)).count())
    })
}

/// Changes the overrides of one resource. Returns the records, and the overrides that result.
pub(super) fn alter(
    image: &Image,
    alteration: &ConfigAlteration,
) -> Result<(Vec<MetadataRecord>, Overrides), Refusal> {
    let resource = &alteration.resource;
    if let ConfigResource::Topic(name) = resource
        && image.topic(name).is_none()
    {
        return Err(Refusal::UnknownTopic { name: name.clone() });
    }

    let before: Overrides = image.config(resource).map(|all| (**all).clone()).unwrap_or_default();
    let mut after = match &alteration.change {
        ConfigChange::Replace(all) => all.clone(),
        ConfigChange::ReplaceExcept { named, kept } => {
            let staying = before.iter().filter(|(key, _)| kept.contains(key));
            staying.chain(named).map(|(key, value)| (key.clone(), value.clone())).collect()
        }
        ConfigChange::Incremental(edits) => edit_all(&before, edits)?,
    };
    check_config_values(&after)?;

    if let ConfigResource::Topic(name) = resource {
        if let Some(row) = image.topic(name).and_then(|topic| InternalTopic::of(topic)) {
            row.check(&before, &after, !matches!(alteration.change, ConfigChange::Incremental(_)))?;
            row.enforce(&mut after);
        }
        let is_internal = image.topic(name).is_some_and(|topic| topic.internal);
        check_delay(is_internal, &before, &after)?;
        super::tier_settings::check(is_internal, &before, &after)?;
    }

    if let ConfigResource::Group(id) = resource
        && before.is_empty()
        && !after.is_empty()
        && (id.len() > CONFIGURED_GROUP_ID_BYTES_MAX || !has_room_for_group(image, id))
    {
        return Err(Refusal::PolicyViolation {
            reason: format!(
                "At most {CONFIGURED_GROUPS_MAX} groups can have settings, with ids of at most \
                 {CONFIGURED_GROUP_ID_BYTES_MAX} bytes. Groups that the same ACL allows share a lower limit."
            ),
        });
    }

    let removed = before
        .keys()
        .filter(|key| !after.contains_key(*key))
        .map(|key| MetadataRecord::RemoveConfig { resource: resource.clone(), key: key.clone() });
    let set =
        after.iter().filter(|(key, value)| before.get(*key) != Some(value)).map(|(key, value)| {
            MetadataRecord::SetConfig {
                resource: resource.clone(),
                key: key.clone(),
                value: value.clone(),
            }
        });

    Ok((
        removed
            .chain(set)
            .chain(super::tier_settings::switch_off(image, resource, &after))
            .collect(),
        after,
    ))
}

/// Refuses settings that would lose the records that `delivery.delay` holds back: switching it off, or using it on an internal or
/// compacted topic. The requesting node cannot check that, because its image may be behind.
pub(super) fn check_delay(
    is_internal: bool,
    before: &Overrides,
    after: &Overrides,
) -> Result<(), Refusal> {
    let delays = |all: &Overrides| all.get("delivery.delay").is_some_and(|value| value == "true");
    let is_compacted =
        after.get("cleanup.policy").is_some_and(|list| items(list).contains(&"compact"));
    let reason = match delays(after) {
        false if delays(before) => "delivery.delay cannot be switched off; create a new topic",
        true if is_internal || is_compacted => {
            "delivery.delay is not for internal or compacted topics"
        }
        _ => return Ok(()),
    };
    Err(Refusal::InvalidConfig { reason: reason.to_owned() })
}

/// Applies incremental edits to a copy of `before`. Refuses two edits of one key.
fn edit_all(before: &Overrides, edits: &[(String, ConfigEdit)]) -> Result<Overrides, Refusal> {
    let mut after = before.clone();
    let mut seen = std::collections::BTreeSet::new();
    for (key, edit) in edits {
        if !seen.insert(key) {
            return Err(Refusal::InvalidRequest {
                reason: format!("Error due to duplicate config keys: {key}"),
            });
        }
        let value = match edit {
            ConfigEdit::Delete => None,
            ConfigEdit::Set(value) => Some(value.clone()),
            ConfigEdit::Append { items: more, default } => {
                let mut list = items(before.get(key).unwrap_or(default));
                for item in items(more) {
                    if !list.contains(&item) {
                        list.push(item);
                    }
                }
                Some(list.join(","))
            }
            ConfigEdit::Subtract { items: less, default } => {
                let less = items(less);
                let mut list = items(before.get(key).unwrap_or(default));
                list.retain(|item| !less.contains(item));
                Some(list.join(","))
            }
        };
        match value {
            Some(value) => after.insert(key.clone(), value),
            None => after.remove(key),
        };
    }
    Ok(after)
}

fn items(list: &str) -> Vec<&str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty()).collect()
}

pub(super) fn check_config_values(configs: &BTreeMap<String, String>) -> Result<(), Refusal> {
    match configs.iter().find(|(_, value)| value.len() > CONFIG_VALUE_BYTES_MAX) {
        None => Ok(()),
        Some((key, _)) => Err(Refusal::InvalidConfig {
            reason: format!(
                "The value of {key} exceeds the maximum size of {CONFIG_VALUE_BYTES_MAX} bytes."
            ),
        }),
    }
}
