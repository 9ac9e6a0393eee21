//! A node's side of the settings that have one value for the whole cluster ([`SHARED_SETTINGS`]).

use metadata::{ConfigResource, Image, LEFT_OUT, NodeId, SHARED_SETTINGS, SharedValues};

use super::broker::BrokerConfig;
use super::error::ConfigError;
use super::key::{Scope, Update};
use super::settings::Settings;
use super::tables;
use crate::reader::inherited;

impl BrokerConfig {
    /// This node's own values of the settings that the whole cluster shares. The entry [`LEFT_OUT`] lists those that nobody has set
    /// here.
    #[must_use]
    pub fn shared_values(&self) -> SharedValues {
        let own = |(name, _): (&str, _)| (name.to_owned(), own_value(self.settings(), name));
        let mut values: SharedValues = SHARED_SETTINGS.into_iter().map(own).collect();

        let names = SHARED_SETTINGS.into_iter().map(|(name, _)| name);
        let left_out = Vec::from_iter(names.filter(|name| !is_given(self.settings(), name)));
        values.insert(LEFT_OUT.to_owned(), left_out.join(","));
        values
    }

    /// Applies the cluster's metadata to the settings that this node started with: the changes made at run time, and the cluster's value
    /// of each shared setting.
    ///
    /// A value that contradicts the start settings is left out, and the errors say why. The others still count, so that a
    /// conflict about a timeout cannot bring this node's own retention back.
    #[must_use]
    pub fn in_cluster(&self, image: &Image) -> (BrokerConfig, Vec<ConfigError>) {
        let errors = match self.with_values(image, |_| true) {
            Ok(config) => return (config, Vec::new()),
            Err(errors) => errors,
        };
        let shared = SHARED_SETTINGS.map(|it| it.0);
        let changed = self.resources().map(|it| image.config(&it)).into_iter().flatten();
        let names = Vec::from_iter(
            shared.into_iter().chain(changed.flat_map(|it| it.keys().map(String::as_str))),
        );

        let mut config = self.clone();
        let mut applied = Vec::new();
        // Tries all shared settings together, and then each name alone. It goes through the names twice, because a value may be valid
        // only once another has been applied.
        for more in [&shared[..]].into_iter().chain(names.chunks(1)).chain(names.chunks(1)) {
            if let Ok(next) =
                self.with_values(image, |it| applied.contains(&it) || more.contains(&it))
            {
                config = next;
                applied.extend(more);
            }
        }
        (config, errors)
    }

    /// The resources whose run-time settings apply to this node: the default for all brokers, and then this broker.
    fn resources(&self) -> [ConfigResource; 2] {
        [ConfigResource::ClusterDefault, ConfigResource::Broker(NodeId(self.node_id))]
    }

    /// Applies those run-time and shared settings of `image` whose names `includes` accepts to the settings that this node started with.
    fn with_values(
        &self,
        image: &Image,
        includes: impl Fn(&str) -> bool,
    ) -> Result<BrokerConfig, Vec<ConfigError>> {
        let [every_broker, this_broker] = self.resources().map(|resource| {
            let mut changes = image.config(&resource).map(|it| (**it).clone()).unwrap_or_default();
            changes.retain(|name, _| includes(name));
            changes
        });

        let mut settings = self.dynamic_settings(&every_broker, &this_broker)?;
        for (name, keeps) in SHARED_SETTINGS.into_iter().filter(|it| includes(it.0)) {
            let key = tables::lookup(Scope::Broker, name);
            let Some((key, shared)) = key.zip(image.shared_setting(name)) else { continue };
            let own = own_value(&settings, name);

            // This setting needs a restart to change. So the node uses whichever value retains more, its own or the cluster's, because
            // the cluster may agree on its own next.
            let value = match key.update {
                Update::Restart => keeps.most(&[shared, &own]).unwrap_or(shared),
                // One node can suspend its retention before the others have agreed.
                Update::Live if name == "log.retention.hold" && own == "true" => &own,
                Update::Live => shared,
            };
            if value != own {
                let is_unset = value.is_empty() && name == MIN_IN_SYNC;
                settings.overrule(key, (!is_unset).then_some(value));
            }
        }
        BrokerConfig::from_settings(settings)
    }
}

/// The default of this setting depends on the number of replicas, so it counts as empty here unless it is set.
const MIN_IN_SYNC: &str = "min.insync.replicas";

/// Whether an operator has set `name`. `log.retention.ms` also counts as set if it was given in minutes or hours.
fn is_given(settings: &Settings, name: &str) -> bool {
    let is_explicit = |name| !settings.explicit(name).is_empty();
    let has_other_unit =
        || is_explicit("log.retention.minutes") || is_explicit("log.retention.hours");
    is_explicit(name) || (name == "log.retention.ms" && has_other_unit())
}

/// This node's value of a shared setting, in a form that nodes can compare. Empty if the setting has no value.
fn own_value(settings: &Settings, name: &str) -> String {
    let value = match name {
        MIN_IN_SYNC => settings.explicit(name).first().map(|it| it.value.clone()),
        "log.retention.ms" => tables::lookup(Scope::Topic, "retention.ms").map(|key| {
            let (ms, ..) = inherited(settings, key);
            if ms.starts_with('-') { "-1".to_owned() } else { ms }
        }),
        _ => tables::lookup(Scope::Broker, name)
            .and_then(|key| settings.effective(key))
            .map(|it| it.value),
    };
    value.unwrap_or_default()
}

#[cfg(test)]
mod tests;
