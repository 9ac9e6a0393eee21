//! Configuration overrides: set, delete, or replace all overrides of a resource.
//!
//! The caller checks that a key exists and accepts the value. This file checks only limits
//! and what needs the newest image, and applies list edits to the newest value.

use std::collections::BTreeMap;

use access::{Resource, share};

use crate::controller_error::ControllerError;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::internal::InternalTopic;
use crate::limits::{CONFIG_VALUE_BYTES_MAX, CONFIGURED_GROUP_ID_BYTES_MAX, CONFIGURED_GROUPS_MAX};
use crate::operation::{ConfigAlteration, ConfigChange, ConfigEdit};
use crate::record::MetadataRecord;

type Overrides = BTreeMap<String, String>;

/// Whether one more group may have config overrides. All groups under the name prefix of one ACL
/// count against a common part of the limit.
fn is_within_group_limit(image: &Image, id: &str) -> bool {
    share::fits_user_limit(
        (image.configured_groups().count(), CONFIGURED_GROUPS_MAX),
        1,
        || {
            let scope = image
                .policy()
                .acls()
                .longest_allowed_prefix(Resource::group(id));
            scope.map_or(0, |scope| {
                image
                    .configured_groups()
                    .filter(|group| group.starts_with(scope))
                    .count()
            })
        },
    )
}

/// Handles `AlterConfigs` for one resource. Returns the records, and the config overrides that
/// result. An internal topic keeps its fixed settings.
pub(super) fn alter_config(
    image: &Image,
    alteration: &ConfigAlteration,
) -> Result<(Vec<MetadataRecord>, Overrides), ControllerError> {
    let resource = &alteration.resource;
    if let ConfigResource::Topic(name) = resource
        && image.topic(name).is_none()
    {
        return Err(ControllerError::UnknownTopic { name: name.clone() });
    }

    let before: Overrides = image
        .config(resource)
        .map(|overrides| (**overrides).clone())
        .unwrap_or_default();
    let mut after = match &alteration.change {
        ConfigChange::Replace(overrides) => overrides.clone(),
        ConfigChange::ReplaceExcept {
            overrides: new_overrides,
            retained_keys,
        } => {
            let retained = before.iter().filter(|(key, _)| retained_keys.contains(key));
            retained
                .chain(new_overrides)
                .map(|(key, value)| (key.clone(), value.clone()))
                .collect()
        }
        ConfigChange::Incremental(edits) => apply_edits(&before, edits)?,
    };
    check_config_values(&after)?;

    if let ConfigResource::Topic(name) = resource {
        if let Some(internal_topic) = image.topic(name).and_then(|topic| InternalTopic::of(topic)) {
            internal_topic.check_config_change(
                &before,
                &after,
                !matches!(alteration.change, ConfigChange::Incremental(_)),
            )?;
            internal_topic.enforce_fixed_settings(&mut after);
        }
        if image.streams().contains_key(name.as_str()) {
            crate::streams::keep_fixed_settings(&mut after)?;
        }
        let is_internal = image.topic(name).is_some_and(|topic| topic.internal);
        check_delivery_delay(is_internal, &before, &after)?;
        super::tier_settings::check_tiering_config(is_internal, &before, &after)?;
    }

    if let ConfigResource::Group(id) = resource
        && before.is_empty()
        && !after.is_empty()
        && (id.len() > CONFIGURED_GROUP_ID_BYTES_MAX || !is_within_group_limit(image, id))
    {
        return Err(ControllerError::PolicyViolation {
            reason: format!(
                "At most {CONFIGURED_GROUPS_MAX} groups can have settings, with ids of at most \
                 {CONFIGURED_GROUP_ID_BYTES_MAX} bytes. Groups that the same ACL allows share a lower limit."
            ),
        });
    }

    let removals = before
        .keys()
        .filter(|key| !after.contains_key(*key))
        .map(|key| MetadataRecord::RemoveConfig {
            resource: resource.clone(),
            key: key.clone(),
        });
    let updates = after
        .iter()
        .filter(|(key, value)| before.get(*key) != Some(value))
        .map(|(key, value)| MetadataRecord::SetConfig {
            resource: resource.clone(),
            key: key.clone(),
            value: value.clone(),
        });

    Ok((
        removals
            .chain(updates)
            .chain(super::tier_settings::disable_tiering_records(
                image, resource, &after,
            ))
            .collect(),
        after,
    ))
}

/// Rejects topic configs that would lose delayed records. `delivery.delay` holds records back until
/// they are due. So it cannot be switched off, nor be used on an internal or compacted topic.
///
/// The controller checks this, because the requesting node's image may be behind.
pub(super) fn check_delivery_delay(
    is_internal: bool,
    before: &Overrides,
    after: &Overrides,
) -> Result<(), ControllerError> {
    let has_delay = |overrides: &Overrides| {
        overrides
            .get("delivery.delay")
            .is_some_and(|value| value == "true")
    };
    let is_compacted = after
        .get("cleanup.policy")
        .is_some_and(|list| split_list(list).contains(&"compact"));
    let reason = match has_delay(after) {
        false if has_delay(before) => "delivery.delay cannot be switched off; create a new topic",
        true if is_internal || is_compacted => {
            "delivery.delay is not for internal or compacted topics"
        }
        _ => return Ok(()),
    };
    Err(ControllerError::InvalidConfig {
        reason: reason.to_owned(),
    })
}

/// Applies `IncrementalAlterConfigs` edits to a copy of `before`. Rejects two edits of one key.
fn apply_edits(
    before: &Overrides,
    edits: &[(String, ConfigEdit)],
) -> Result<Overrides, ControllerError> {
    let mut after = before.clone();
    let mut edited_keys = std::collections::BTreeSet::new();
    for (key, edit) in edits {
        if !edited_keys.insert(key) {
            return Err(ControllerError::InvalidRequest {
                reason: format!("Error due to duplicate config keys: {key}"),
            });
        }
        let value = match edit {
            ConfigEdit::Delete => None,
            ConfigEdit::Set(value) => Some(value.clone()),
            ConfigEdit::Append {
                items: added_items,
                default,
            } => {
                let mut list = split_list(before.get(key).unwrap_or(default));
                for item in split_list(added_items) {
                    if !list.contains(&item) {
                        list.push(item);
                    }
                }
                Some(list.join(","))
            }
            ConfigEdit::Subtract {
                items: removed_items,
                default,
            } => {
                let removed_items = split_list(removed_items);
                let mut list = split_list(before.get(key).unwrap_or(default));
                list.retain(|item| !removed_items.contains(item));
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

fn split_list(list: &str) -> Vec<&str> {
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .collect()
}

/// Rejects a config value that is longer than `CONFIG_VALUE_BYTES_MAX`.
pub(super) fn check_config_values(
    configs: &BTreeMap<String, String>,
) -> Result<(), ControllerError> {
    match configs
        .iter()
        .find(|(_, value)| value.len() > CONFIG_VALUE_BYTES_MAX)
    {
        None => Ok(()),
        Some((key, _)) => Err(ControllerError::InvalidConfig {
            reason: format!(
                "The value of {key} exceeds the maximum size of {CONFIG_VALUE_BYTES_MAX} bytes."
            ),
        }),
    }
}
