//! A node's side of the settings that have one value for the whole cluster ([`SHARED_SETTINGS`]).

use metadata::{ConfigResource, Image, LEFT_OUT, NodeId, SHARED_SETTINGS, SharedValues};

use super::broker::BrokerConfig;
use super::error::ConfigError;
use super::key::{Scope, Update};
use super::settings::Settings;
use super::tables;
use crate::reader::inherited;

impl BrokerConfig {
    /// This node's own values of the shared settings, and under [`LEFT_OUT`] those that are only defaults.
    #[must_use]
    pub fn shared_values(&self) -> SharedValues {
        let own = |(name, _): (&str, _)| (name.to_owned(), own_value(self.settings(), name));
        let mut values: SharedValues = SHARED_SETTINGS.into_iter().map(own).collect();

        let names = SHARED_SETTINGS.into_iter().map(|(name, _)| name);
        let left_out = Vec::from_iter(names.filter(|name| !is_given(self.settings(), name)));
        values.insert(LEFT_OUT.to_owned(), left_out.join(","));
        values
    }

    /// These start settings under the metadata: with the changes at run time, and with the cluster's value of each shared setting.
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
        let mut taken = Vec::new();
        // Twice, because a value may fit only after another.
        for more in [&shared[..]].into_iter().chain(names.chunks(1)).chain(names.chunks(1)) {
            if let Ok(next) =
                self.with_values(image, |it| taken.contains(&it) || more.contains(&it))
            {
                config = next;
                taken.extend(more);
            }
        }
        (config, errors)
    }

    fn resources(&self) -> [ConfigResource; 2] {
        [ConfigResource::ClusterDefault, ConfigResource::Broker(NodeId(self.node_id))]
    }

    /// These start settings with some of the metadata's values.
    fn with_values(
        &self,
        image: &Image,
        takes: impl Fn(&str) -> bool,
    ) -> Result<BrokerConfig, Vec<ConfigError>> {
        let [every_broker, this_broker] = self.resources().map(|resource| {
            let mut changes = image.config(&resource).map(|it| (**it).clone()).unwrap_or_default();
            changes.retain(|name, _| takes(name));
            changes
        });

        let mut settings = self.dynamic_settings(&every_broker, &this_broker)?;
        for (name, keeps) in SHARED_SETTINGS.into_iter().filter(|it| takes(it.0)) {
            let key = tables::lookup(Scope::Broker, name);
            let Some((key, shared)) = key.zip(image.shared_setting(name)) else { continue };
            let own = own_value(&settings, name);

            // A running node cannot follow such a setting. It keeps at least as much as the cluster may agree on next.
            let value = match key.update {
                Update::Restart => keeps.most(&[shared, &own]).unwrap_or(shared),
                // One node can hold its retention before the others have agreed.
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

/// Its default depends on the number of replicas, so it has none here.
const MIN_IN_SYNC: &str = "min.insync.replicas";

fn is_given(settings: &Settings, name: &str) -> bool {
    let is_explicit = |name| !settings.explicit(name).is_empty();
    let has_other_unit =
        || is_explicit("log.retention.minutes") || is_explicit("log.retention.hours");
    is_explicit(name) || (name == "log.retention.ms" && has_other_unit())
}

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
