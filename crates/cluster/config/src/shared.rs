//! A node's side of the settings that have one value for the whole cluster ([`SHARED_SETTINGS`]).

use metadata::{
    ConfigResource, Image, NodeId, OMITTED_SETTINGS_KEY, SHARED_SETTINGS, SharedValues,
};

use super::broker::BrokerConfig;
use super::error::ConfigError;
use super::key::{Scope, UpdateMode};
use super::settings::Settings;
use super::tables;
use crate::reader::inherited_default;

impl BrokerConfig {
    /// This node's values of the settings that must be the same on all nodes, such as the default
    /// retention. The entry [`OMITTED_SETTINGS_KEY`] lists those that nobody has set here.
    #[must_use]
    pub fn shared_values(&self) -> SharedValues {
        let local_entry =
            |(name, _): (&str, _)| (name.to_owned(), comparable_value(self.settings(), name));
        let mut values: SharedValues = SHARED_SETTINGS.into_iter().map(local_entry).collect();

        let names = SHARED_SETTINGS.into_iter().map(|(name, _)| name);
        let unset = Vec::from_iter(names.filter(|name| !is_set_explicitly(self.settings(), name)));
        values.insert(OMITTED_SETTINGS_KEY.to_owned(), unset.join(","));
        values
    }

    /// Applies the cluster's metadata to the settings that this node started with: the dynamic
    /// configs, and the cluster's value of each setting that all nodes share.
    ///
    /// A value that contradicts the start settings is left out, and the errors say why. The others
    /// still count, so that a conflict about a timeout cannot bring this node's own retention back.
    #[must_use]
    pub fn with_cluster_configs(&self, image: &Image) -> (BrokerConfig, Vec<ConfigError>) {
        let errors = match self.with_selected_configs(image, |_| true) {
            Ok(config) => return (config, Vec::new()),
            Err(errors) => errors,
        };
        let shared_names = SHARED_SETTINGS.map(|(name, _)| name);
        let dynamic_configs = self
            .config_resources()
            .map(|resource| image.config(&resource))
            .into_iter()
            .flatten();
        let names = Vec::from_iter(
            shared_names
                .into_iter()
                .chain(dynamic_configs.flat_map(|configs| configs.keys().map(String::as_str))),
        );

        let mut config = self.clone();
        let mut applied = Vec::new();
        // Tries all shared settings together, and then each name alone. It goes through the names
        // twice, because a value may be valid only once another has been applied.
        for candidates in [&shared_names[..]]
            .into_iter()
            .chain(names.chunks(1))
            .chain(names.chunks(1))
        {
            if let Ok(next) = self.with_selected_configs(image, |name| {
                applied.contains(&name) || candidates.contains(&name)
            }) {
                config = next;
                applied.extend(candidates);
            }
        }
        (config, errors)
    }

    /// The resources whose run-time settings apply to this node: the default for all brokers, and
    /// then this broker.
    fn config_resources(&self) -> [ConfigResource; 2] {
        [
            ConfigResource::ClusterDefault,
            ConfigResource::Broker(NodeId(self.node_id)),
        ]
    }

    /// Applies the dynamic configs in `image`, and the cluster's values of the settings that all
    /// nodes share, to the settings that this node started with. Takes only those whose names
    /// `includes` accepts.
    fn with_selected_configs(
        &self,
        image: &Image,
        includes: impl Fn(&str) -> bool,
    ) -> Result<BrokerConfig, Vec<ConfigError>> {
        let [every_broker, this_broker] = self.config_resources().map(|resource| {
            let mut changes = image
                .config(&resource)
                .map(|configs| (**configs).clone())
                .unwrap_or_default();
            changes.retain(|name, _| includes(name));
            changes
        });

        let mut settings = self.dynamic_settings(&every_broker, &this_broker)?;
        for (name, retention_order) in SHARED_SETTINGS
            .into_iter()
            .filter(|(name, _)| includes(name))
        {
            let key = tables::lookup(Scope::Broker, name);
            let Some((key, cluster_value)) = key.zip(image.shared_setting(name)) else {
                continue;
            };
            let local_value = comparable_value(&settings, name);

            // A setting that needs a restart gets whichever value retains more data, the local one
            // or the cluster's, because the cluster may agree on the local one next.
            let value = match key.update {
                UpdateMode::Restart => retention_order
                    .choose(&[cluster_value, &local_value])
                    .unwrap_or(cluster_value),
                // One node can suspend its retention before the others have agreed.
                UpdateMode::Live if name == "log.retention.hold" && local_value == "true" => {
                    &local_value
                }
                UpdateMode::Live => cluster_value,
            };
            if value != local_value {
                // An empty `min.insync.replicas` means that it depends on the number of replicas.
                let is_unset = value.is_empty() && name == MIN_IN_SYNC;
                settings.set_cluster_value(key, (!is_unset).then_some(value));
            }
        }
        BrokerConfig::from_settings(settings)
    }
}

/// The default of this setting depends on the number of replicas, so it counts as empty here unless
/// it is set.
const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Whether an operator has set `name`. `log.retention.ms` also counts as set if it was given in
/// minutes or hours.
fn is_set_explicitly(settings: &Settings, name: &str) -> bool {
    let is_explicit = |name| !settings.explicit(name).is_empty();
    let has_other_unit =
        || is_explicit("log.retention.minutes") || is_explicit("log.retention.hours");
    is_explicit(name) || (name == "log.retention.ms" && has_other_unit())
}

/// This node's value of a setting that all nodes share, in a form that nodes can compare. Empty if
/// the setting has no value.
fn comparable_value(settings: &Settings, name: &str) -> String {
    let value = match name {
        MIN_IN_SYNC => settings
            .explicit(name)
            .first()
            .map(|setting| setting.value.clone()),
        // It may be given in minutes or hours, and every negative value means no limit.
        "log.retention.ms" => tables::lookup(Scope::Topic, "retention.ms").map(|key| {
            let (ms, ..) = inherited_default(settings, key);
            if ms.starts_with('-') {
                "-1".to_owned()
            } else {
                ms
            }
        }),
        _ => tables::lookup(Scope::Broker, name)
            .and_then(|key| settings.effective(key))
            .map(|setting| setting.value),
    };
    value.unwrap_or_default()
}

#[cfg(test)]
mod tests;
