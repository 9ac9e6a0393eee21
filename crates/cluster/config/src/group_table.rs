//! The settings of all groups, resolved ahead of the requests that need them.
//!
//! The broker changes the table, in the order of the metadata. The lock is held for a look-up.

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use metadata::{ConfigResource, Image};
use parking_lot::RwLock;

use crate::broker::BrokerConfig;
use crate::group::GroupSettings;

/// The settings in force for each group.
#[derive(Debug)]
pub struct GroupSettingsTable {
    defaults: ArcSwap<GroupSettings>,
    /// The groups that have set something.
    overridden: RwLock<HashMap<String, Arc<GroupSettings>>>,
}

impl GroupSettingsTable {
    /// A table in which no group has settings of its own.
    #[must_use]
    pub fn new(config: &BrokerConfig) -> GroupSettingsTable {
        GroupSettingsTable {
            defaults: ArcSwap::new(config.group_defaults.clone()),
            overridden: RwLock::default(),
        }
    }

    /// The settings of a group, which need not exist.
    #[must_use]
    pub fn for_group(&self, group: &str) -> Arc<GroupSettings> {
        self.overridden
            .read()
            .get(group)
            .cloned()
            .unwrap_or_else(|| self.defaults.load_full())
    }

    /// Resolves the settings of `group` again, after its overrides in `image` have changed.
    pub fn update(&self, config: &BrokerConfig, image: &Image, group: &str) {
        let overrides = image.config(&ConfigResource::Group(group.to_owned()));
        match overrides.map(|overrides| GroupSettings::resolve(config.settings(), overrides)) {
            Some(settings) => self
                .overridden
                .write()
                .insert(group.to_owned(), Arc::new(settings)),
            None => self.overridden.write().remove(group),
        };
    }

    /// Resolves the defaults and the settings of all groups again, after the broker's settings have
    /// changed.
    pub fn update_all(&self, config: &BrokerConfig, image: &Image) {
        self.defaults.store(config.group_defaults.clone());
        image
            .configured_groups()
            .for_each(|group| self.update(config, image, group));
    }
}
